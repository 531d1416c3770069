package e2e

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"colloid.net/internal/testenv"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/cluster"
)

// remoteFixture is a running cluster with an operator who has only SSH access to it.
type remoteFixture struct {
	*laptop
	n networked
}

func startRemote(t *testing.T) remoteFixture {
	needSSH(t)
	n := startNetworked(t, cluster.Options{Cells: 2, Named: true}, nil)
	l := newLaptop(t, n.Cluster)

	for i, cell := range n.Cells {
		l.check(n.WritePolicy(i, n.basicPolicy(n.Cluster)+"exec *\n"))
		l.startSSHD(cell, fmt.Sprintf("PATH=%s:/usr/bin:/bin COLLOID_SOCKET=%s", filepath.Dir(n.Program("colloid")), cell.Socket()))
	}

	return remoteFixture{l, n}
}

func TestRemoteCommands(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := startRemote(t)
	f.shell("colloid context set prod host1 host2; colloid context ls", "prod *", "host1, host2")
	f.deploy()
	f.attach()
	f.transferData()
	f.console()
	f.deployKey()
	f.everydayCommands()
	f.failOver()
}

// deploy applies a Compose file from standard input, with an image tag that only the cells can resolve.
func (f remoteFixture) deploy() {
	f.write("compose.yaml", fmt.Sprintf(`name: shop
volumes: {data: {}}
secrets: {password: {file: password}}
services:
  db:
    image: %s
    command: [sh, -c, "echo started with $$(cat /run/secrets/password); exec sleep 1000"]
    secrets: [password]
    volumes: ["data:/data"]
    x-colloid: {constraint: number=1}
`, f.n.in("idle:1")))

	f.write("password", "sesame")
	const unconfirmed = "nothing confirms its digest"
	f.shell("colloid --ssh host1 apply --dry-run", "only host1 could resolve", unconfirmed)

	// With the registry's certificate, the laptop resolves the tag itself.
	f.write("registry.pem", string(f.n.registry.CA))
	output := f.shell("SSL_CERT_FILE=registry.pem colloid --ssh host1 apply --dry-run", "is sha256:")
	output += f.shell("colloid apply -f - --wait <compose.yaml", "is sha256:", "shop-db created")
	if strings.Contains(output, unconfirmed) {
		f.t.Errorf("neither the laptop's answer nor that of two hosts needs a warning:\n%s", output)
	}

	f.shell("colloid logs shop-db", "started with sesame")
}

func (f remoteFixture) attach() {
	f.expect(7, "echo in | colloid exec -T shop-db sh -c 'cat; exit 7'", "in\n")
	f.shell("echo piped | colloid run "+f.n.in("idle:1")+" cat", "piped\n")

	trapping, _ := f.background(`exec colloid exec shop-db/0 -- sh -c 'trap "exit 9" INT; echo ready; while :; do sleep 0.1; done'`)
	if status := f.interrupt(trapping); status != 9 {
		f.t.Errorf("Ctrl-C did not reach the remote command: exit status %d", status)
	}

	// script(1) provides a terminal.
	f.write("hostile", "a\x1b]52;c;aWQK\a\x1b[21t\x1b[1mb")
	f.shell(`colloid cp hostile shop-db/0:/tmp; script -qec 'colloid exec shop-db/0 -- cat /tmp/hostile' /dev/null`, "a\x1b[1mb")
}

func (f remoteFixture) transferData() {
	f.shell(`head -c 5000000 /dev/urandom >large; colloid cp large shop-db/0:/data; mkdir back
		colloid cp shop-db/0:/data/large back; cmp large back/large`)
	f.shell(`colloid volumes export shop-db backup.tar; colloid exec shop-db/0 -- rm /data/large
		colloid volumes import shop-db backup.tar`)
	f.n.eventually("the imported file is back", func() error {
		return f.cluster.AtOperator(f.command(f.t.Context(), "colloid exec shop-db/0 -- cat /data/large | cmp large").Run)
	})

	tag, err := name.NewTag("localhost/tool:1")
	f.check(err)
	f.check(tarball.WriteToFile(f.path("tool.tar"), tag, imagetest.Busybox(f.t, runtime.GOARCH, v1.Config{}, page("loaded"))))
	f.shell("cat tool.tar | colloid images load -", "localhost/tool:1@sha256:")
	f.shell("colloid run localhost/tool:1 cat /www/index.html", "loaded\n")
}

func (f remoteFixture) console() {
	console, url := f.background("exec colloid console --listen 127.0.0.1:0")
	base, token, _ := strings.Cut(url, "/#token=")
	request, err := http.NewRequest(http.MethodGet, base+"/api/workloads/stateful.shop-db/releases", nil)
	f.check(err)
	request.Header.Set("Authorization", "Bearer "+token)
	response, err := f.cluster.HTTP(waitTimeout).Do(request)
	f.check(err)
	response.Body.Close()
	if response.StatusCode != http.StatusOK {
		f.t.Errorf("the console answered %s", response.Status)
	}

	if status := f.interrupt(console); status != 0 {
		f.t.Errorf("the console exited with status %d", status)
	}
}

// deployKey uses a key that may run only the relay, as the guide recommends for CI.
func (f remoteFixture) deployKey() {
	f.shell("COLLOID_SSH=ci1,ci2 HOME=$PWD/new-home colloid up -d", "shop-db unchanged")
	f.shell("ssh ci1 touch "+f.path("escaped")+" </dev/null; test ! -e escaped", "colloid-relay")
}

func (f remoteFixture) failOver() {
	f.expect(2, "colloid cells leave", "--ssh")
	f.expect(2, "colloid --context prod doctor", "ssh HOST")

	// A command whose cell dies fails, and is not started again through the next one.
	running, _ := f.background("exec colloid exec shop-db/0 -- sh -c 'echo run >>/tmp/runs; echo ready; exec sleep 1000'")
	f.check(f.n.Cells[0].Kill())
	running.Wait()
	if status := running.ProcessState.ExitCode(); status != 255 {
		f.t.Errorf("exec exited with status %d after its cell died", status)
	}

	f.shell("colloid cells", "warning: host1: ", "using host2")
	f.shell("colloid context ls", "host2, host1")
	output := f.shell("colloid exec shop-db/0 -- cat /tmp/runs", "reached no other host")
	if strings.Count(output, "run\n") != 1 || strings.Contains(output, "host1") {
		f.t.Errorf("got %q, want one run and no attempt to reach the dead host", output)
	}

	f.shell(`sed -i 's/"cluster": "/&other/' .config/colloid/contexts.json`)
	f.expect(4, "colloid delete shop-db", "host2: the host belongs to another cluster", "host1: ")
}

// everydayCommands manages a second project by its name.
func (f remoteFixture) everydayCommands() {
	f.write("blog.yaml", fmt.Sprintf(`name: blog
services:
  web:
    image: %[1]s
    command: [sh, -c, "echo web is up; exec nc -ll -p 7000 -e cat"]
    deploy: {replicas: 2}
  agent:
    image: %[1]s
    command: [sh, -c, "echo agent is up; exec sleep 1000"]
    deploy: {mode: global}
`, f.n.in("idle:1")))

	f.shell("colloid up -f blog.yaml --wait; colloid logs blog", "web is up", "agent is up")
	f.expect(2, "colloid exec blog -- true", "blog-agent, blog-web")
	f.forwardPort()

	const restarts = "colloid ps blog-web | awk '/^blog/ { print $1, $3, $4 }'"
	f.shell("colloid restart blog-web/1 --wait; "+restarts, "blog-web/0 ready 0\nblog-web/1 ready 1\n")
	f.expect(1, "COLLOID_OPERATOR_KEY=other.key; export COLLOID_OPERATOR_KEY; colloid trust operator keygen; colloid restart blog-web/0", "key")

	if left := f.shell("colloid stop blog; colloid stop blog --wait; colloid ps"); strings.Contains(left, "blog-web/") {
		f.t.Errorf("after stop:\n%s", left)
	}

	f.shell("colloid start blog --wait; colloid ps blog; colloid get blog", "blog-web/1", "blog-agent/1", "replicas all")
	f.shell("colloid up -d -f blog.yaml", "blog-web unchanged", "blog-agent unchanged")
	f.expect(2, "colloid delete blog", "is a project")
	f.shell("colloid delete -p blog; colloid ps", "blog-web deleted", "blog-agent deleted", "shop-db/0")
}

// forwardPort echoes more data than any buffer holds through a port that is not published.
func (f remoteFixture) forwardPort() {
	forwarding, line := f.background("exec colloid port-forward blog-web/1 0:7000")
	defer f.interrupt(forwarding)

	for range 2 {
		conn, err := f.cluster.Dial(f.t.Context(), "tcp", strings.Fields(line)[0])
		f.check(err)
		defer conn.Close()

		conn.SetDeadline(time.Now().Add(waitTimeout))
		sent := make([]byte, 8<<20)
		rand.Read(sent)
		go func() {
			conn.Write(sent)
			conn.(*net.TCPConn).CloseWrite()
		}()
		if got, err := io.ReadAll(conn); err != nil || !bytes.Equal(got, sent) {
			f.t.Fatalf("got %d of %d bytes back: %v", len(got), len(sent), err)
		}
	}
}

func TestRemoteSigning(t *testing.T) {
	testenv.Gate(t)
	testenv.Guards(t, testenv.Security)
	t.Parallel()
	needSSH(t)
	f := start(t, 1)
	l := newLaptop(t, f.Cluster)
	l.startSSHD(f.Cells[0], fmt.Sprintf("PATH=%s:/usr/bin:/bin COLLOID_SOCKET=%s", filepath.Dir(f.Program("colloid")), f.Cells[0].Socket()))
	root := f.root
	l.shell("colloid context set prod host1; colloid apply -f " + f.config(1, ""))
	l.shell("colloid stop hello; colloid start hello; colloid restart hello", "restarting")

	// Only the release itself has the signature of a revision as old as the first.
	for _, line := range []string{"env V 2", "env V 3"} {
		l.shell("colloid apply --wait -f " + f.config(1, line))
	}
	l.shell("colloid rollback hello 1 --yes", "env V", "hello updated")

	other := l.shell("COLLOID_OPERATOR_KEY=other.key colloid trust operator keygen 2>/dev/null")
	l.shell(fmt.Sprintf("sed -i s/%s/%s/ .config/colloid/contexts.json", strings.TrimSpace(root), strings.Fields(other)[2]))
	l.expect(1, "colloid stop hello", "another root key")
}
