package e2e

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// startThreeHosts starts three cells that allow synchronous volumes, and a laptop whose context names them.
func startThreeHosts(t *testing.T) remoteFixture {
	needSSH(t)
	options := cluster.Options{Cells: 3, Named: true}
	options.AllowSyncVolumes()
	n := startNetworked(t, options, nil)
	watch(t, n.Cluster).Reset(3 * syncWatchdogPeriod)
	l := newLaptop(t, n.Cluster)

	for i, cell := range n.Cells {
		l.check(n.WritePolicy(i, n.basicPolicy(n.Cluster)+"exec *\n"))
		l.startSSHD(cell, fmt.Sprintf("PATH=%s:/usr/bin:/bin COLLOID_SOCKET=%s", filepath.Dir(n.Program("colloid")), cell.Socket()))
	}

	l.check(cluster.WaitSyncCells(t.Context(), n.Cells))
	l.shell("colloid context set prod host1 host2 host3")
	return remoteFixture{l, n}
}

// within returns the fixture for a subtest.
func (f remoteFixture) within(t *testing.T) remoteFixture {
	l, containers, cells := *f.laptop, *f.n.containers, *f.n.fixture
	l.t = t
	cells.t = t
	containers.fixture = &cells
	return remoteFixture{&l, networked{&containers}}
}

// until repeats a script until it prints each text, and returns its output.
func (f remoteFixture) until(script string, texts ...string) (output string) {
	f.t.Helper()
	f.n.eventually(fmt.Sprintf("%q from %s", texts, script), func() error {
		output = f.shell(script + " || true")
		if slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(output, text) }) {
			return fmt.Errorf("got %s", output)
		}
		return nil
	})

	return output
}

// The service logs a checksum at each start, so a start on incomplete data would show.
const dataProject = `services:
  app:
    image: %s
    command: [sh, -c, "echo started with $$(sha256sum </data/large); exec sleep 1000"]
    stop_grace_period: 1s
    volumes: ["./data:/data", %s]
    x-colloid: {replication: %s}
`

func TestComposeDataDirectory(t *testing.T) {
	testenv.Gate(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	hosts := startThreeHosts(t)

	// This ssh loses its connection after the laptop has sent 2 MB.
	hosts.write("lossy/ssh", "#!/bin/sh\nstdbuf -o0 head -c 2000000 | "+hosts.path("bin/ssh")+` "$@"`+"\n")
	use := func(t *testing.T, kind string) {
		f := hosts.within(t)
		large := make([]byte, 4<<20)
		rand.Read(large)
		started := fmt.Sprintf("started with %x", sha256.Sum256(large))
		f.write(kind+"/data/large", string(large))
		f.write(kind+"/data/sub/note", "first")
		f.shell("cd " + kind + "/data; ln -s sub/note link; chown 1234:5678 sub/note; chmod 640 sub/note")
		f.write(kind+"/compose.yaml", fmt.Sprintf(dataProject, f.n.in("idle:1"), "", kind))
		up, app := "colloid up -d -f "+kind+"/compose.yaml", kind+"-app"

		f.expect(1, "PATH=$PWD/lossy:$PATH "+up, "./data is the volume "+kind+"-data", "filling volume", "Deploy again")
		f.until("colloid status "+app, "waiting for the data of volume "+kind+"-data")

		f.shell(up, "filling volume", app+" unchanged")
		if log := f.until("colloid logs "+app, started); strings.Count(log, "started") != 1 {
			t.Errorf("the service has started more than once:\n%s", log)
		}

		f.shell("colloid exec "+app+" -- sh -c 'stat -L -c %u:%g:%a /data/link; echo -n written >/data/link'", "1234:5678:640")

		// Neither a changed directory nor a machine without it affects the volume or the revision.
		f.write(kind+"/data/sub/note", "second")
		f.shell(up, "has changed since it filled volume", app+" unchanged")
		f.shell("mv "+kind+"/data "+kind+"/away; "+up+"; mv "+kind+"/away "+kind+"/data", app+" unchanged")

		// A second directory joins a group that has data.
		f.shell("install -d -o 1000 -m 750 " + kind + "/more")
		f.write(kind+"/compose.yaml", fmt.Sprintf(dataProject, f.n.in("idle:1"), `"./more:/more"`, kind))
		f.shell(up, "filling volume "+kind+"-more")
		f.until("colloid exec "+app+" -- stat -c %u:%a /more", "1000:750")
		f.shell("colloid exec " + app + " -- sh -c 'echo -n \" and added\" >/more/note'")

		// A restore, here into another project, starts nothing before the data is in place.
		f.shell("colloid volumes export " + app + " - | tar xC " + kind)
		restored := kind + "2"
		f.shell(up+" --await-import -p "+restored, "does not start until volume")
		f.until("colloid status "+restored+"-app", "waiting for the data of volume")
		f.expect(3, up+" -p "+restored, "is not filled from", "does not start until volume")
		f.shell(fmt.Sprintf("tar cC %s --transform s/^%[1]s/%s/ %[1]s-data %[1]s-more | colloid volumes import %[2]s-app -", kind, restored))
		f.until("colloid exec "+restored+"-app cat /data/link /more/note", "written and added")
		f.shell(up+" -p "+restored, restored+"-app unchanged", "is NOT copied")

		// The group is named after ./data. A project that comes back without that mount still finds the other volume.
		f.shell("colloid delete -f " + kind + "/compose.yaml; sed -i 's|\"./data:/data\",||' " + kind + "/compose.yaml")
		f.until("colloid volumes | grep '^"+kind+"-data-0'", "unused")
		f.until(up, app+" created")
		f.until("colloid exec "+app+" -- sh -c 'test -e /data || cat /more/note'", "and added")
	}

	// Parallel subtests would queue behind other tests, while the cluster runs and its watchdog counts.
	var kinds sync.WaitGroup
	for _, kind := range []string{"sync", "snapshot"} {
		kinds.Go(func() { t.Run(kind, func(t *testing.T) { use(t, kind) }) })
	}
	kinds.Wait()
}

const fidelityProject = `name: shop
x-service: &service
  image: %s
  init: true
  x-colloid: {constraint: number=0}
networks: {closed: {internal: true}}
services:
  once:
    <<: *service
    command: echo done
  server:
    <<: *service
    command: sh -c "trap 'exit 0' TERM; echo serving; while sleep 0.1; do :; done"
  own:
    image: %s
    x-colloid: {constraint: number=1}
    volumes: ["./site:/site:ro"]
    ports: ["8443:443"]
    networks: [default, closed]
  range:
    <<: *service
    ports: ["10000-10100:20000-20100/udp"]
  inside:
    <<: *service
    networks: [closed]
  host:
    image: %[1]s
    init: true
    command: httpd -f -p 127.0.0.1:8099 -h /etc
    network_mode: host
`

func TestComposeBehavesLikeDocker(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 2}, nil)
	n.check(n.WritePolicy(1, n.basicPolicy(n.Cluster)+"host_network shop-host\n"))
	n.registry.Push(t, "tools:1", debimage.Image(t, v1.Config{Cmd: []string{"sleep", "100000"}}))
	n.registry.Push(t, "own:1", debimage.Nginx(t, "server { listen own:8000; root /site; }"))
	directory := t.TempDir()

	pages, size := 300, 2<<20
	if long() { // near the limits of a copied mount
		pages, size = 2000, 8<<20
	}

	files := map[string]string{"compose.yaml": fmt.Sprintf(fidelityProject, n.in("tools:1"), n.in("own:1"))}
	files["site/large"] = strings.Repeat("\x00", size)
	for i := range pages {
		files["site/"+strconv.Itoa(i)] = "page " + strconv.Itoa(i)
	}

	n.check(os.Mkdir(filepath.Join(directory, "site"), 0o755))
	for name, content := range files {
		n.check(os.WriteFile(filepath.Join(directory, name), []byte(content), 0o644))
	}

	n.run(n.Cells[0], 0, "up", "-d", "-f", filepath.Join(directory, "compose.yaml"))
	n.reportOnFailure("shop")

	// A service that exits with code 0 stays stopped, unless a shutdown made it exit.
	n.awaitState("spread.shop-once", "ended")
	n.logs("shop-server", "serving")
	n.terminateWithShim(n.enter("spread.shop-server", 0))

	n.eventually("the server to start again", func() error {
		if log := n.logs("shop-server", "serving"); strings.Count(log, "serving") != 2 {
			return fmt.Errorf("got %q", log)
		}
		return nil
	})

	// "own" binds to its name. It never listens on its published port, but its project reaches it all the same.
	inside := n.enter("spread.shop-inside", 0)
	own := n.resolve(inside, "own")[0]
	n.eventually("a page of own", func() error { return getFrom(inside.do, own, "8000", "/299", "page 299") })

	ranged := n.enter("spread.shop-range", 0)
	for _, offset := range []int{0, 57, 100} {
		n.check(ranged.do(func() error { return serveEchoAt(t, fmt.Sprint(":", 20000+offset)) }))
		conn, err := dialFrom(n.Outside, "udp", n.Cells[0].Address.String(), strconv.Itoa(10000+offset), time.Second)
		n.check(err)
		defer conn.Close()
		n.eventually("an answer from the range", func() error { return echoOn(conn, 8, time.Second) })
	}

	n.check(n.Outside(func() error { return serveEcho(t) }))
	n.reaches(ranged.do, n.Operator().String())
	n.cannotReach(inside.do, n.Operator().String())

	// Only the second host grants its network.
	n.eventually("the server on the host's loopback", func() error { return getFrom(n.Cells[1].Do, "127.0.0.1", "8099", "/hosts", "localhost") })
	if getFrom(n.Cells[0].Do, "127.0.0.1", "8099", "/hosts", "localhost") == nil {
		t.Error("a host without the grant runs the container")
	}
}

func (n networked) awaitState(key, state string) {
	n.t.Helper()
	n.await(n.Running()[0], key+" to be "+state, func(status *api.Status) bool {
		w, _ := workloadOf(status, key)
		return string(w.State) == state
	})
}

// terminateWithShim sends SIGTERM to a container and to its shim, as a host does that shuts down.
func (n networked) terminateWithShim(b box) {
	n.t.Helper()
	shim, err := strconv.Atoi(strings.TrimSpace(n.shell(n.Outside, fmt.Sprintf("sed -n 's/^PPid://p' /proc/%d/status", b.pid))))
	n.check(err)
	n.check(syscall.Kill(shim, syscall.SIGTERM))
	n.check(syscall.Kill(b.pid, syscall.SIGTERM))
}

// getFrom requests a page, which must contain text.
func getFrom(from netns, host, port, path, text string) error {
	conn, err := dialFrom(from, "tcp", host, port, time.Second)
	if err != nil {
		return err
	}
	defer conn.Close()

	conn.SetDeadline(time.Now().Add(30 * time.Second))
	fmt.Fprintf(conn, "GET %s HTTP/1.0\r\n\r\n", path)
	if reply, err := io.ReadAll(conn); !strings.Contains(string(reply), text) {
		return fmt.Errorf("got %q, %v", reply, err)
	}

	return nil
}

// reportOnFailure logs the state and the output of a project if the test fails.
func (n networked) reportOnFailure(project string) {
	n.t.Cleanup(func() {
		for _, command := range []string{"status", "logs"} {
			if n.t.Failed() {
				result, _ := n.Running()[0].Run(context.Background(), command, project)
				n.t.Logf("colloid %s\n%s", command, result.Output[max(0, len(result.Output)-6000):])
			}
		}
	})
}
