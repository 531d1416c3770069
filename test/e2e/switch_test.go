package e2e

import (
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

var updateCount = flag.Int("updates", 0, "`number` of updates in TestNoOlderAnswerAfterUp (default 4, and 200 in the soak tier)")

// switchProject has a web server that answers with its version. Its arguments are the image, the version and the probation.
const switchProject = `name: shop
services:
  web:
    image: %[1]s
    command: [sh, -c, "echo version %[2]d | tee /index.html; exec httpd -f -p 8080 -h /"]
    stop_signal: SIGKILL
    restart: always
    ports: ["8080:8080"]
    deploy: {update_config: {monitor: %[3]s}}
    x-colloid: {ingress: shop.test port=8080 tls=none}
  client:
    image: %[1]s
    stop_signal: SIGKILL
    deploy: {mode: global, update_config: {monitor: 1s}}
`

// entrance is one way to reach the web server.
type entrance struct {
	name       string
	from       netns
	host, port string
}

// version returns the version that answers a new connection.
func (e entrance) version() (version int64, err error) {
	conn, err := dialFrom(e.from, "tcp", e.host, e.port, 10*time.Second)
	if err != nil {
		return 0, err
	}
	defer conn.Close()

	conn.SetDeadline(time.Now().Add(30 * time.Second))
	fmt.Fprint(conn, "GET / HTTP/1.0\r\nHost: shop.test\r\n\r\n")
	reply, _ := io.ReadAll(conn)
	_, body, _ := strings.Cut(string(reply), "\r\n\r\n")
	if _, err := fmt.Sscanf(body, "version %d", &version); err != nil {
		return 0, fmt.Errorf("got %q", reply)
	}
	return version, nil
}

// switchSite is a cluster of edges that runs switchProject.
type switchSite struct {
	networked
	file      string
	entrances []entrance
	returned  atomic.Int64 // the version of the last `up` that has returned
}

func startSwitchSite(t *testing.T, hosts int) *switchSite {
	options := cluster.Options{Cells: hosts, Helpers: []string{"edged"}, HelperPolicies: map[string]string{"edged": "listen http :80\n"}}
	options.PolicyLines = "exec *\n"
	s := &switchSite{networked: startNetworked(t, options, nil), file: filepath.Join(t.TempDir(), "compose.yaml")}
	s.reportOnFailure("shop")
	s.up("1s", "--wait")

	for i, cell := range s.Cells {
		client := s.enter("spread.shop-client", i)
		s.entrances = append(s.entrances,
			entrance{"the route on " + cell.Name, s.Outside, cell.Address.String(), "80"},
			entrance{"the port on " + cell.Name, s.Outside, cell.Address.String(), "8080"},
			entrance{"the loopback port on " + cell.Name, cell.Do, "127.0.0.1", "8080"},
			entrance{"the service on " + cell.Name, client.do, s.resolve(client, "web")[0], "8080"})
	}
	return s
}

// up deploys the next version. The hosts take turns.
func (s *switchSite) up(probation, mode string) cluster.Result {
	s.t.Helper()
	version := s.returned.Load() + 1
	s.check(os.WriteFile(s.file, fmt.Appendf(nil, switchProject, s.in("idle:1"), version, probation), 0o644))

	result, err := s.Cells[int(version)%len(s.Cells)].Run(s.t.Context(), "up", mode, "-f", s.file)
	if err != nil || result.Exit != 0 {
		s.t.Fatalf("up to version %d: %v, %+v", version, err, result)
	}
	s.returned.Store(version)
	return result
}

// visit asks at all entrances at once.
func (s *switchSite) visit() {
	var visits sync.WaitGroup
	for _, e := range s.entrances {
		visits.Go(func() {
			oldest := s.returned.Load()
			if got, err := e.version(); got < oldest {
				s.t.Errorf("%s answers with version %d after the update to %d: %v", e.name, got, oldest, err)
			}
		})
	}
	visits.Wait()
}

// keepVisiting visits until its result is called.
func (s *switchSite) keepVisiting() (stop func()) {
	ctx, cancel := context.WithCancel(s.t.Context())
	var visitor sync.WaitGroup
	visitor.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
			s.visit()
		}
	})
	return func() { cancel(); visitor.Wait() }
}

func TestNoOlderAnswerAfterUp(t *testing.T) {
	testenv.Full(t)
	t.Parallel()

	updates := *updateCount
	if updates == 0 {
		updates = 4
		if long() {
			updates = 200
		}
	}

	for _, hosts := range []int{1, 3} {
		t.Run(fmt.Sprint(hosts, " hosts"), func(t *testing.T) {
			t.Parallel()
			s := startSwitchSite(t, hosts)
			stop := s.keepVisiting()
			defer stop()

			// A probation of an hour lasts until the next update, and shows that the command does not wait for it.
			for range updates / 2 {
				s.up("1h", "-d")
				s.visit()
				s.up("2s", "-d")
				s.visit()
				s.awaitState("spread.shop-web", "ok")
			}

			output := s.up("1h", "-d")
			if !strings.Contains(output.Errors, "the old container takes over") {
				t.Errorf("up does not mention the probation: %+v", output)
			}
			s.expectCommandsChooseTheNewContainer()

			stop()
			s.expectOldContainerAfterACrash()
		})
	}
}

func (s *switchSite) expectCommandsChooseTheNewContainer() {
	want := fmt.Sprintf("version %d\n", s.returned.Load())
	for _, command := range [][]string{{"exec", "shop-web", "cat", "/index.html"}, {"logs", "shop-web"}} {
		got, err := s.Cells[0].Command(s.t.Context(), command...)
		if err != nil || !strings.Contains(got, want) || strings.Count(got, "version") != 1 {
			s.t.Errorf("%s prints %q, want only %q: %v", command[0], got, want, err)
		}
	}

	got, err := s.Cells[0].Command(s.t.Context(), "ps", "shop-web", "--format", "json")
	if err != nil || strings.Count(got, `"State"`) != 1 {
		s.t.Errorf("ps prints %q, want one container: %v", got, err)
	}
}

func (s *switchSite) expectOldContainerAfterACrash() {
	for _, cell := range s.Cells {
		status, err := cell.Status(s.t.Context())
		s.check(err)
		w, _ := workloadOf(status, "spread.shop-web")
		for _, i := range w.Instances {
			if i.Digest == w.Digest && i.PID != 0 {
				s.check(syscall.Kill(i.PID, syscall.SIGKILL))
			}
		}
	}

	s.await(s.Cells[0], "the alarm, and the end of the new container", func(status *api.Status) bool {
		w, _ := workloadOf(status, "spread.shop-web")
		return status.NeedsHuman && w.State == api.WorkloadStalled && len(w.Instances) == 1
	})
	for _, e := range s.entrances {
		s.eventually("the old version at "+e.name, func() error {
			if got, err := e.version(); got != s.returned.Load()-1 {
				return fmt.Errorf("version %d answers: %v", got, err)
			}
			return nil
		})
	}
}
