package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/clitest"
	"colloid.net/test/cluster"
)

// updatedHost is the first host of a cluster, and the path of a project's Compose file.
type updatedHost struct {
	networked
	cell    *cluster.Cell
	compose string
}

func startUpdatedHost(t *testing.T, options cluster.Options, prepare func(cell int) error) updatedHost {
	options.Cells, options.Named = max(options.Cells, 1), true
	n := startNetworked(t, options, prepare)
	return updatedHost{n, n.Cells[0], filepath.Join(t.TempDir(), "compose.yaml")}
}

// runSlow runs a command that a large application can delay beyond the usual limit, and returns all its output.
func (s updatedHost) runSlow(arguments ...string) string {
	s.t.Helper()
	output, err := s.cell.CLI(s.t.Context(), arguments...).CombinedOutput()
	if err != nil {
		s.t.Fatalf("colloid %q: %v\n%s", arguments, err, output)
	}
	return string(output)
}

func (s updatedHost) awaitAlarms(code api.AlarmCode, want int) {
	s.t.Helper()
	s.await(s.Cells[0], fmt.Sprint(want, " of the alarm ", code), func(status *api.Status) bool {
		count := 0
		for _, alarm := range status.Alarms {
			if alarm.Code == code {
				count++
			}
		}
		return count == want
	})
}

// updatedShop is a Compose project on one host. Its application keeps orders in a volume, has a migration, and sits behind a proxy.
type updatedShop struct{ updatedHost }

const updatedShopFile = `name: shop
volumes: {data: {}}
services:
  migrate: {image: %[1]q, command: [sh, /migrate], volumes: ["data:/data"]}
  app:
    image: %[1]q
    volumes: ["data:/data"]
    environment: {GREETING: hello}
    depends_on: {migrate: {condition: service_completed_successfully}}
    healthcheck: {test: [CMD, test, -e, /ready], interval: 500ms}
    x-colloid: {update: min_ready=1s, secret: TOKEN from literal sesame}
  proxy:
    image: %[2]q
    command: [nc, -ll, -p, "80", -e, nc, app, "8080"]
    ports: ["8081:80"]
    x-colloid: {update: min_ready=1s}
`

// shopServer answers one request. / redirects to the page that shows whether the application works.
const shopServer = `read -r method path rest
while read -r line && [ ${#line} -gt 1 ]; do :; done
status=$(cat /status) body=$(cat /version)
case $path in
/) printf 'HTTP/1.0 302 Found\r\nLocation: /home\r\nContent-Length: 0\r\n\r\n'; exit ;;
/order/*) echo "${path#/order/}" | dd of=/data/orders oflag=append conv=notrunc,fsync 2>/dev/null || status=500 ;;
/orders) body=$(cat /data/orders) ;;
/seen) body=$(cat /data/seen) ;;
esac
test $status = 200 || echo "cannot serve $path" >>/proc/1/fd/1
printf 'HTTP/1.0 %s X\r\nContent-Length: %d\r\n\r\n%s' $status ${#body} "$body"
`

// shopVersion is an image of the shop. The zero value of each field works.
type shopVersion struct {
	name           string
	migrate, start string // scripts
	status         int
}

// withSync adds the helpers for the default kind of volumes.
func withSync(t *testing.T, options cluster.Options) cluster.Options {
	testenv.Needs(t, testenv.BlockDevices)
	options.AllowSyncVolumes()
	return options
}

// startUpdatedShop deploys the shop. edits are pairs of a text in its file and its replacement.
func startUpdatedShop(t *testing.T, options cluster.Options, edits ...string) updatedShop {
	s := updatedShop{startUpdatedHost(t, options, nil)}
	if slices.Contains(options.Helpers, "blockd") {
		s.check(cluster.WaitSyncCells(t.Context(), s.Cells))
	}

	text := strings.NewReplacer(edits...).Replace(fmt.Sprintf(updatedShopFile, s.in("shop:1"), s.in("idle:1")))
	s.check(os.WriteFile(s.compose, []byte(strings.ReplaceAll(text, "$HOST", s.cell.Name)), 0o644))

	s.release(shopVersion{name: "first"})
	s.run(s.cell, 0, "up", "--wait", "-f", s.compose)
	s.await(s.cell, "the proxy's first answer", func(status *api.Status) bool {
		w, _ := workloadOf(status, "spread.shop-proxy")
		return w.PortCheck != nil
	})

	s.must("/order/first")
	return s
}

// release moves the application's tag, and returns its digest.
func (s updatedShop) release(v shopVersion) string {
	return s.registry.Push(s.t, "shop:1", v.image(s.t)).Hex
}

// image returns the version's image, whose migration notes in the data that it has seen that.
func (v shopVersion) image(t *testing.T) v1.Image {
	files := []imagetest.File{
		{Name: "version", Content: v.name}, {Name: "status", Content: fmt.Sprint(max(v.status, http.StatusOK))},
		{Name: "serve", Content: shopServer}, {Name: "migrate", Content: v.migrate + "\necho $(cat /version) >>/data/seen"},
	}
	command := `test "$GREETING $TOKEN" = "hello sesame" || exit 1` + "\n" + v.start + "\ntouch /ready; exec nc -ll -p 8080 -e sh /serve"
	return imagetest.Busybox(t, runtime.GOARCH, v1.Config{Cmd: []string{"sh", "-c", command}}, files...)
}

// get requests a page of production as a visitor does.
func (s updatedShop) get(path string) (string, error) {
	response, err := s.HTTP(20 * time.Second).Get("http://" + s.cell.Address.String() + ":8081" + path)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()

	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", path, response.Status)
	}
	return strings.Join(strings.Fields(string(body)), " "), err
}

func (s updatedShop) must(path string) (body string) {
	s.t.Helper()
	s.eventually(path, func() (err error) {
		body, err = s.get(path)
		return err
	})
	return body
}

func (s updatedShop) expect(path, want string) {
	s.t.Helper()
	if got := s.must(path); got != want {
		s.t.Fatalf("%s is %q, want %q", path, got, want)
	}
}

// updating is a `colloid update` that runs on the host.
type updating struct {
	*exec.Cmd
	output, errors *clitest.SharedBuffer
}

func (s updatedHost) beginUpdate(arguments ...string) updating {
	u := updating{s.cell.CLI(s.t.Context(), append([]string{"update"}, arguments...)...), new(clitest.SharedBuffer), new(clitest.SharedBuffer)}
	u.Env = append(u.Env, "COLLOID_DIR="+s.ConfigDirectory(slices.Index(s.Cells, s.cell))) // it has the pinned root key
	u.Stdout, u.Stderr = u.output, u.errors
	s.check(s.cell.Do(u.Start))
	return u
}

// update runs `colloid update` to its end, and returns its standard output and then its standard error.
func (s updatedHost) update(exit int, arguments ...string) (output, errors string) {
	s.t.Helper()
	u := s.beginUpdate(arguments...)
	err := u.Wait()
	s.t.Logf("colloid update %s\n%s%s", strings.Join(arguments, " "), u.errors, u.output)
	if exit >= 0 && u.ProcessState.ExitCode() != exit {
		s.t.Fatalf("%v, want exit status %d", err, exit)
	}
	return u.output.String(), u.errors.String()
}

// tick runs the timer at 03:00, some days from now.
func (s updatedHost) tick(days int) {
	s.t.Helper()
	year, month, day := time.Now().Date()
	offset := time.Until(time.Date(year, month, day+days, 3, 0, 0, 0, time.Local))
	s.update(-1, "--scheduled", "--clock-offset", offset.String())
}

// updateReport is the part of the JSON output that the tests read.
type updateReport struct{ Result, Problem string }

// updateShop updates the project by hand, checks the result, and returns the standard error.
func (s updatedHost) updateShop(exit int, result, problem string, flags ...string) (errors string) {
	s.t.Helper()
	output, errors := s.update(exit, append([]string{"shop", "-o", "json", "--watch", "2s"}, flags...)...)

	var report updateReport
	s.check(json.Unmarshal([]byte(output), &report))
	if report.Result != result || !strings.Contains(report.Problem, problem) {
		s.t.Fatalf("got %+v, want %s and %q", report, result, problem)
	}
	return errors
}

// awaitLine waits until a running update has printed a text.
func (s updatedHost) awaitLine(u updating, text string) {
	s.t.Helper()
	s.check(cluster.WaitFor(s.t.Context(), 3*containerTimeout, text, func(context.Context) error {
		if printed := u.errors.String() + u.output.String(); !strings.Contains(printed, text) {
			return fmt.Errorf("it has printed:\n%s", printed)
		}
		return nil
	}))
}

// expectOnlyProduction checks that nothing is left of a copy, and that the real volume still is.
func (s updatedShop) expectOnlyProduction() {
	s.t.Helper()
	status, err := s.cell.Status(s.t.Context())
	s.check(err)

	isCopy := func(w api.WorkloadStatus) bool { return w.Project != "shop" }
	if slices.ContainsFunc(status.Workloads, isCopy) || len(status.Volumes) != 1 || status.Volumes[0].Name != "shop-data-0" {
		s.t.Fatalf("the host has the workloads %+v, and the volumes %+v", status.Workloads, status.Volumes)
	}
}

// expectNoCopy checks that no workload and no volume of a rehearsal is left.
func (s updatedHost) expectNoCopy() {
	s.t.Helper()
	status, err := s.cell.Status(s.t.Context())
	s.check(err)

	isCopy := func(w api.WorkloadStatus) bool { return strings.Contains(w.Key, "-rehearsal-") }
	isCopied := func(v api.VolumeStatus) bool { return strings.Contains(v.Name, "-rehearsal-") }
	if slices.ContainsFunc(status.Workloads, isCopy) || slices.ContainsFunc(status.Volumes, isCopied) {
		s.t.Fatalf("the host has the workloads %+v, and the volumes %+v", status.Workloads, status.Volumes)
	}
}
