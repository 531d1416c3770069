package e2e

import (
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/clitest"
	"colloid.net/test/cluster"
	"colloid.net/test/dockerd"
)

// site is a signed cluster whose cells are all edges. Its project, shop, serves the version of its image and its secret.
type site struct {
	networked
	homes string // has a directory for each operator
}

// siteCommand is the command of the project's image.
const siteCommand = `echo "started $(cat /www/index.html) $TOKEN"; echo $TOKEN >>/www/index.html; exec httpd -f -p 8080 -h /www`

// startSite starts a cluster with the operators admin and ci. The second has a deploy key.
func startSite(t *testing.T, cells int, helpers ...string) site {
	options := cluster.Options{Cells: cells, Named: true, Helpers: append(helpers, "edged")}
	s := site{networked: startNetworked(t, options, nil), homes: t.TempDir()}
	for cell := range s.Cells {
		s.check(s.WriteHelperPolicy(cell, "edged", edgePolicy))
	}

	s.as("ci", s.Cells[0], 0, "", "trust", "operator", "keygen")
	key, err := s.command("ci", s.Cells[0], "trust", "operator", "show").Output()
	s.check(err)
	words := strings.Fields(string(key))
	s.run(s.Cells[0], 0, "trust", "add", "ci", words[len(words)-1], "--prefix", "shop-", "--host", "shop.test", "--root-key", s.RootKey())

	for _, cell := range s.Cells {
		s.shows(cell, "trust show", "shop.test", 1)
		s.await(cell, "the edges", func(status *api.Status) bool { return status.Ingress != nil && len(status.Ingress.Edges) == cells })
	}
	return s
}

func (s site) command(operator string, cell *cluster.Cell, arguments ...string) *exec.Cmd {
	command := cell.CLI(s.t.Context(), arguments...)
	if operator != "admin" {
		home := filepath.Join(s.homes, operator)
		command.Env = append(command.Env, "XDG_CONFIG_HOME="+home, "COLLOID_OPERATOR_KEY="+home+".key")
	}
	return command
}

// begin starts an operator's command. The result waits for it, and checks its exit status and its output.
func (s site) begin(operator string, cell *cluster.Cell, arguments ...string) (expect func(exit int, pattern string)) {
	return s.beginInto(new(clitest.SharedBuffer), operator, cell, arguments...)
}

// beginInto is like begin, for a test that follows the output.
func (s site) beginInto(output *clitest.SharedBuffer, operator string, cell *cluster.Cell, arguments ...string) (expect func(int, string)) {
	command := s.command(operator, cell, arguments...)
	command.Stdout, command.Stderr = output, output
	s.check(command.Start())
	timeout := time.AfterFunc(containerTimeout, func() { _ = command.Process.Kill() })

	return func(exit int, pattern string) {
		s.t.Helper()
		err := command.Wait()
		timeout.Stop()
		s.t.Logf("%s on %s: colloid %s\n%s", operator, cell.Name, strings.Join(arguments, " "), output)
		if command.ProcessState.ExitCode() != exit || !regexp.MustCompile("(?s)"+pattern).MatchString(output.String()) {
			s.t.Fatalf("%v, want exit status %d and %q", err, exit, pattern)
		}
	}
}

func (s site) as(operator string, cell *cluster.Cell, exit int, pattern string, arguments ...string) {
	s.t.Helper()
	s.begin(operator, cell, arguments...)(exit, pattern)
}

// load gives a cell a version of the project's image.
func (s site) load(operator string, cell *cluster.Cell, version string, more ...imagetest.File) {
	archive := filepath.Join(s.t.TempDir(), "image.tar")
	config := v1.Config{Cmd: []string{"sh", "-c", siteCommand}}
	writeLayout(s.t, archive, "localhost/shop:1", imagetest.Busybox(s.t, runtime.GOARCH, config, append(more, page(version))...))
	s.as(operator, cell, 0, "sha256", "image", "load", archive)
}

// apply returns the arguments that deploy the project and wait for it. edits are pairs of an old and a new text.
func (s site) apply(secret string, edits ...string) []string {
	text := `spread shop-web { image localhost/shop:1; project shop; replicas 1; port 8080; stop_grace 1s
		ingress shop.test port=8080 tls=none; update min_ready=1s; secret TOKEN from literal ` + secret + " }"
	return []string{"apply", "--wait", "-f", s.file(strings.NewReplacer(edits...).Replace(text))}
}

func (s site) page(edge *cluster.Cell, want string) error {
	body, err := fetchPage(s.edgeClient(edge.Address.String(), nil), "http://shop.test/")
	if got := strings.Join(strings.Fields(body), " "); err == nil && got != want {
		err = fmt.Errorf("%s serves %q, want %q", edge.Name, got, want)
	}
	return err
}

// serves checks what a client sees right now, at the given edges or else at all.
func (s site) serves(want string, edges ...*cluster.Cell) {
	s.t.Helper()
	if len(edges) == 0 {
		edges = s.Running()
	}

	for _, edge := range edges {
		s.check(s.page(edge, want))
	}
}

func (s site) awaitCopies(cell *cluster.Cell, images, copies int) {
	s.t.Helper()
	s.await(cell, fmt.Sprint(copies, " copies of each image"), func(status *api.Status) bool {
		isShort := func(i api.PushedImage) bool { return len(i.Cells) != copies }
		return len(status.Images) == images && !slices.ContainsFunc(status.Images, isShort)
	})
}

// broken is the edit for a release that exits at once.
var broken = []string{"min_ready=1s", `min_ready=1s rollback=true; command sh -c "echo no such table; exit 1"`}

func TestTwoOperatorsDeployAndRollBack(t *testing.T) {
	testenv.Gate(t)
	t.Parallel()
	s := startSite(t, 2)
	a, b := s.Cells[0], s.Cells[1]

	// A pushed name does not depend on the cell that a command reaches.
	s.load("admin", a, "one")
	s.as("admin", b, 0, "release 1.*serves http://shop.test\n", s.apply("old")...)
	s.serves("one old")

	// Neither another operator's image nor an older one of one's own is deployed by an unchanged file.
	s.load("ci", b, "two")
	s.as("admin", b, 0, "shop-web unchanged", s.apply("old")...)
	s.as("ci", b, 0, "release 2", append(s.apply("new"), "--pull")...)
	s.as("admin", a, 0, "shop-web unchanged", s.apply("new")...)
	s.serves("two new")

	s.as("ci", a, 0, "TOKEN keeps its current value.*No data is restored", "rollback", "shop", "--yes", "--wait")
	s.serves("one new")

	// A release that is undone while its author waits has failed, although the project is healthy.
	expect := s.begin("ci", b, s.apply("new", "min_ready=1s", "min_ready=1s; command sleep 999")...)
	s.shows(a, "releases shop", "\n4 ", 1)
	s.as("admin", a, 0, "returns to release 3", "rollback", "shop", "--yes", "--wait")
	expect(3, "superseded")

	s.as("ci", b, 3, "no such table.*old value of the secret TOKEN", s.apply("newer", broken...)...)
	s.serves("one new")
	s.as("admin", b, 0, `\n6 [^\n]* ci [^\n]*current, failed.*rollback to 3.*unproven.*rollback to 1`, "releases", "shop")
	s.as("admin", a, 0, "started one old.*started two new.*started one new", "logs", "shop", "--since", "1h")
}

func TestReleasesDuringFaults(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := startSite(t, 3)
	a, b, c := s.Cells[0], s.Cells[1], s.Cells[2]
	s.load("admin", a, "one")
	s.as("admin", a, 0, "", s.apply("first")...)
	s.awaitCopies(c, 1, 3)

	s.as("ci", b, 3, "does not answer edge .* on port 81", s.apply("first", "port=8080", "port=81")...)
	s.as("ci", b, 3, "has no certificate", s.apply("first", "tls=none", "tls=custom")...)
	s.as("ci", b, 0, "", "rollback", "shop", "1", "--yes", "--wait")
	s.serves("one first")

	s.check(s.Partition(c))
	s.await(c, "its isolation", func(status *api.Status) bool { return status.Cell.Isolated != "" })
	expect := s.begin("ci", c, s.apply("minority")...)
	s.as("admin", a, 0, "release 5", s.apply("majority")...)
	s.serves("one majority", a, b)
	expect(3, "cut off")

	s.check(s.Heal())
	s.awaitOneCluster()
	s.shows(a, "releases shop", "\n5 ", 2)
	s.as("admin", a, 2, "several releases 5", "rollback", "shop", "5")
	s.as("admin", a, 0, "", append(s.apply("agreed"), "--force")...)
	s.serves("one agreed")

	// The host that has received the image dies during the rollout.
	s.load("ci", a, "two")
	expect = s.begin("ci", b, append(s.apply("rotated", "min_ready=1s", "min_ready=5s"), "--pull")...)
	s.awaitCopies(b, 2, 3)
	s.check(a.PowerOff())
	expect(0, "serves http")
	s.serves("two rotated")

	s.as("admin", c, 0, "OLD value", "rollback", "shop", "--yes", "--wait", "--restore-secrets")
	s.serves("one agreed")
	s.as("admin", c, 1, a.Name+" is dead, so its logs are missing", "logs", "shop", "--since", "1h")
}

// backUpTo makes the first cell the backup host.
func (s site) backUpTo(destination string) {
	s.check(s.WriteHelperPolicy(0, "backup", fmt.Sprintf("destination %s\npassword %q\n", destination, backupPassword)))
	s.await(s.Cells[0], "the destination", func(status *api.Status) bool { return len(status.Backups) > 0 })
}

// restoreElsewhere destroys the cluster, and restores its backup into a new one.
func (s site) restoreElsewhere(destination, want string) site {
	for _, cell := range s.Running() {
		s.check(cell.PowerOff())
	}
	s.check(exec.Command("chmod", "-R", "a+rwX", destination).Run())

	next := startSite(s.t, 1, "backup")
	next.backUpTo(destination)
	next.as("admin", next.Cells[0], 0, "", "restore", "--all", "--yes")
	next.serves(want)
	next.as("admin", next.Cells[0], 0, "current, good +restore from backup", "releases", "shop")
	return next
}

func noiseFile(size int) imagetest.File {
	noise := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise)
	return imagetest.File{Name: "noise", Content: string(noise)}
}

func TestRestoreBringsBackTheServingReleaseAndItsImage(t *testing.T) {
	testenv.Full(t)
	needRestic(t)
	t.Parallel()
	s := startSite(t, 1, "backup")
	cell, destination := s.Cells[0], backupDirectory(t)

	s.load("ci", cell, "one", noiseFile(3<<20))
	s.as("ci", cell, 0, "", s.apply("secret")...)
	s.load("ci", cell, "two")
	s.as("ci", cell, 3, "held", append(s.apply("secret", broken...), "--pull")...)

	s.backUpTo(destination)
	s.as("admin", cell, 0, "", "backup", "now")
	s.restoreElsewhere(destination, "one secret")
}

func TestPushedImagesAreRepaired(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := startSite(t, 4)
	first, last := s.Cells[0], s.Cells[3]
	s.load("admin", first, "one")
	s.as("admin", first, 0, "", s.apply("secret", "replicas 1", "replicas 0")...)
	s.await(last, "the workload", func(status *api.Status) bool { return len(status.Workloads) > 0 })

	s.check(first.PowerOff())
	s.shows(last, "cells", "dead", 1)
	s.as("admin", last, 0, "", s.apply("secret")...)
	s.serves("one secret")
	s.awaitCopies(last, 1, 3)
}

func TestStalledTransferOfAPushedImageResumes(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := startSite(t, 2)
	source, target := s.Cells[0], s.Cells[1]
	s.load("admin", source, "one", noiseFile(12<<20))
	s.shell(source.Do, "tc qdisc replace dev mesh0 root tbf rate 4mbit burst 64kb latency 100ms")

	var output clitest.SharedBuffer
	arguments := s.apply("secret", "replicas 1", "replicas 1; constraint number=1")
	expect := s.beginInto(&output, "admin", source, slices.Delete(arguments, 1, 2)...)
	hasBegun := func(image api.PushedImage) bool { return image.Copying.Bytes > 1<<20 }
	s.await(target, "the transfer", func(status *api.Status) bool { return slices.ContainsFunc(status.Images, hasBegun) })

	// After the pause, the command may find the other host dead, and then stops waiting for the copy.
	s.eventually("the command's progress", func() error {
		if !strings.Contains(output.String(), "copying images to a second host: ") {
			return fmt.Errorf("it has printed %q", &output)
		}
		return nil
	})

	source.Pause()
	time.Sleep(25 * time.Second)
	source.Resume()

	expect(0, "")
	s.eventually("the site", func() error { return s.page(target, "one secret") })
	s.awaitCopies(target, 1, 2)
}

func TestBuiltProjectOutlivesItsHostsAndItsSource(t *testing.T) {
	testenv.Suite(t, "test-docker")
	needRestic(t)
	docker := dockerd.Start(t)
	t.Setenv("PATH", docker.Bin+":"+os.Getenv("PATH"))
	s := startSite(t, 3, "backup")

	// The base is another tag of the repository that is built.
	docker.Load(t, "app:v1", imagetest.Busybox(t, runtime.GOARCH, v1.Config{Cmd: []string{"sh", "-c", siteCommand}}, noiseFile(5<<20)))
	source := t.TempDir()
	for name, text := range map[string]string{
		"index.html": "built\n",
		"Dockerfile": "FROM app:v1\nCOPY index.html /www/\n",
		"compose.yaml": `{name: shop, services: {web: {build: ., image: app, expose: [8080],
  x-colloid: {ingress: shop.test port=8080 tls=none, update: min_ready=1s}}}}`,
	} {
		s.check(os.WriteFile(filepath.Join(source, name), []byte(text), 0o644))
	}
	s.check(shellIn(source, "git init -q; git add .; git -c user.name=a -c user.email=a@example.org commit -qm first"))

	s.as("ci", s.Cells[0], 0, "", "up", "--build", "--wait", "-f", filepath.Join(source, "compose.yaml"))
	s.serves("built")
	s.as("ci", s.Cells[0], 0, " ci +[0-9a-f]{7} +- +current, good", "releases", "shop")
	s.check(os.RemoveAll(source))
	docker.Run(t, "rmi", "app")

	for _, cell := range s.Cells {
		s.check(cell.PowerOff())
		s.eventually("the site without "+cell.Name, func() error { return s.page(s.Running()[0], "built") })
		s.check(cell.PowerOn(t.Context()))
		s.awaitOneCluster()
	}

	destination := backupDirectory(t)
	s.backUpTo(destination)
	var sizes [2]int
	for i := range sizes {
		s.as("admin", s.Cells[0], 0, "", "backup", "now")
		output, _ := exec.Command("du", "-sb", "--exclude=locks", destination).Output()
		_, _ = fmt.Sscan(string(output), &sizes[i])
	}

	t.Logf("the second backup added %d bytes to %d", sizes[1]-sizes[0], sizes[0])
	if sizes[0] < 5<<20 || sizes[1]-sizes[0] >= 1e6 {
		t.Error("want the image in the first backup, and less than 1 MB in the second")
	}
	s.restoreElsewhere(destination, "built")
}

func TestUnchangedApplyContactsNoRegistry(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := startSite(t, 3)
	var text strings.Builder
	for i := range 10 {
		fmt.Fprintln(&text, s.idle(fmt.Sprint("spread shop-", i), i%3, "project shop; secret TOKEN from literal secret"))
	}

	file := s.file(text.String())
	s.as("ci", s.Cells[0], 0, "", "apply", "--wait", "-f", file)
	requests := len(s.registry.Requests())
	for range 5 {
		began := time.Now()
		s.as("ci", s.Cells[0], 0, `^(shop-\d unchanged\n){10}$`, "apply", "-f", file)
		t.Logf("that took %v", time.Since(began))
	}

	if more := s.registry.Requests()[requests:]; len(more) > 0 {
		t.Errorf("the registry got %v", more)
	}
}

// The test is not parallel, because Chromium's CPU use would disturb the others.
func TestReleasesInBrowser(t *testing.T) {
	testenv.Full(t)
	testenv.Admit(t, testenv.Heavy)
	tab := startBrowser(t)
	s := startSite(t, 1, "consoled")
	cell := s.Cells[0]
	s.load("ci", cell, "one")
	s.as("ci", cell, 0, "", s.apply("old")...)
	s.load("ci", cell, "two")
	s.as("ci", cell, 0, "", append(s.apply("new", "replicas 1", "replicas 1; env KEY swordfish"), "--pull")...)

	// An hour of samples from before the console was started.
	var samples []byte
	hour := time.Now().UTC().Truncate(time.Hour).Add(-2 * time.Hour)
	for i := range 60 {
		samples = fmt.Appendf(samples, `{"unix_ms":%d,"past":true,"instances":[{"key":"spread.shop-web","cpu_us":%d,"memory_bytes":%d}]}`+"\n",
			hour.Add(time.Duration(i)*time.Minute).UnixMilli(), i*i*100_000, (20+i%9)<<20)
	}
	directory := filepath.Join(cell.Directory, "runnerd", "usage")
	s.check(os.MkdirAll(directory, 0o700))
	s.check(os.WriteFile(filepath.Join(directory, hour.Format("2006-01-02T15")), samples, 0o600))

	useKey(cell, filepath.Join(s.homes, "ci.key"))
	url, err := cell.Serve("console")
	s.check(err)
	tab.do(chromedp.Navigate(url))
	tab.until(`$('main') && !location.href.includes('token')`)
	tab.visit("workloads/shop-web")
	tab.until(`$('.millicores .line')?.getAttribute('d').split('L').length > 50`)
	tab.capture("filled-graphs")

	tab.visit("workloads/shop-web/logs", "started two new")
	tab.click("[data-mode=range]")
	tab.shows(".log", "started one old", "started two new")
	tab.capture("log-range")
	tab.until(`$('[name=until]').value = $('[name=since]').value, $('[name=until]').dispatchEvent(new Event('change'))`)
	tab.shows("main", "End of log", "No output")

	tab.visit("workloads/shop-web/releases", "Releases and snapshots of shop", "current", "good")
	tab.click("td [data-action=rollback]")
	tab.shows("dialog", "TOKEN keeps its current value", "- env KEY")
	tab.capture("rollback")
	tab.confirm("")
	tab.shows("main", "rollback to 1")
	tab.until(`!replies.join().includes('swordfish')`)
	s.eventually("the rollback", func() error { return s.page(cell, "one new") })
}

func TestAHalfFailedReleaseIsRetriedAndNotRestored(t *testing.T) {
	testenv.Full(t)
	needRestic(t)
	t.Parallel()
	s := startSite(t, 1, "backup")
	cell, destination := s.Cells[0], backupDirectory(t)
	with := func(secret, others string) []string {
		return append(s.apply(secret, "spread shop-web", others+"\nspread shop-web"), "--pull")
	}

	const common = "image localhost/shop:1; project shop; "
	const worker = "spread shop-worker { " + common + "stop_grace 1s; update min_ready=1s rollback=true; command %s }\n"
	s.load("ci", cell, "one")
	s.as("ci", cell, 0, "", with("old", fmt.Sprintf(worker, "sleep 999"))...)

	// The migration fails, so the worker stays as it is. The web server takes over.
	s.load("ci", cell, "two")
	migration := "job shop-migrate { " + common + `restart never; command sh -c "echo attempt; exit 1" }`
	second := with("new", fmt.Sprintf(worker, "sleep 999; depends_on shop-migrate completed")+migration)
	s.as("ci", cell, 3, "", second...)
	s.as("ci", cell, 3, "shop-migrate retried", second...)
	s.as("ci", cell, 0, "attempt.*attempt", "logs", "shop-migrate", "--since", "1h")
	s.as("ci", cell, 0, "", "releases", "status", "shop-web", "--wait")
	s.serves("two new")

	s.backUpTo(destination)
	s.as("admin", cell, 0, "", "backup", "now")
	s.restoreElsewhere(destination, "one new")
}

func TestRestoreBringsBackALoadedModule(t *testing.T) {
	testenv.Full(t)
	needRestic(t)
	t.Parallel()
	s := startSite(t, 1, "backup")
	cell, destination := s.Cells[0], backupDirectory(t)
	module, err := os.ReadFile(s.Program("hello.wasm"))
	s.check(err)

	s.load("admin", cell, "one")
	s.as("admin", cell, 0, "sha256", "image", "load", s.Program("hello.wasm"))
	text := fmt.Sprintf("wasm greeter { module file:///nowhere/hello.wasm; sha256 %x; update min_ready=1s\n"+
		"capabilities kv_read,kv_write,clock,random,env,stdio }\nspread shop-web", sha256.Sum256(module))
	s.as("admin", cell, 0, "", s.apply("secret", "spread shop-web", text)...)

	s.backUpTo(destination)
	s.as("admin", cell, 0, "", "backup", "now")
	next := s.restoreElsewhere(destination, "one secret")
	next.as("admin", next.Cells[0], 0, "hello world", "wasm", "invoke", "greeter", "world")
}
