package e2e

import (
	"context"
	"crypto/tls"
	"encoding/pem"
	"fmt"
	"net/http"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/cluster"
)

// provisioning is a laptop with three fresh hosts.
type provisioning struct{ hostsFixture }

func needProvisioning(t *testing.T) {
	for _, program := range []string{"curl", "buildah", "busybox"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skip("needs the Debian packages curl, buildah and busybox-static")
		}
	}

	needHosts(t)
}

func TestProvisioning(t *testing.T) {
	testenv.Gate(t)
	needProvisioning(t)
	t.Parallel()
	p := provisioning{startHosts(t, 3)}
	p.step("refusals", p.refusals)
	p.step("set up", p.setUp)
	p.step("deploy", p.deploy)
	p.step("edit the policy", p.editPolicy)
	p.step("upgrade", p.upgrade)
	p.step("deploy without the first host", p.deployWithoutFirstHost)
}

// refusals checks the failures that must leave a host as it was.
func (p provisioning) refusals() {
	p.expect(1, "colloid init root@host1", "--packages", "no host was changed")
	p.expect(1, "colloid init unknown@host1 --packages v1", "Permission denied")
	p.shell("colloid init root@host1 --packages v1 --dry-run", "+ listen https :443", "+ exec *", "+ sync_volumes true")
	p.expect(1, "echo n | script -qec 'colloid init root@host1 --packages v1' /dev/null", "[y/N]", "nothing was changed")

	p.on(p.host(1), "systemd-run --unit=other --socket-property=ListenStream=80 true")
	p.on(p.host(1), "mv /dev/fuse /dev/hidden")
	p.expect(1, "colloid init root@host1 --packages v1", "/dev/fuse is missing", "no host was changed")
	if plan := p.shell("colloid init root@host1 --packages v1 --no-sync-volumes --dry-run", "as with --no-ingress"); strings.Contains(plan, "+ listen") {
		p.t.Errorf("init takes a port from another server:\n%s", plan)
	}
	p.on(p.host(1), "systemctl stop other.socket; mv /dev/hidden /dev/fuse")

	p.expect(1, `mkdir cut; cp v1/SHA256SUMS* v1/install.sh cut; for deb in v1/*.deb; do head -c 9999 $deb >cut/${deb#v1/}; done
		colloid init root@host1 --packages cut`, "checksum mismatch")
	p.same("files of a refused init", p.on(p.host(1), "find /usr/bin /etc /var/tmp -maxdepth 1 -name 'colloid*'"), "")
}

func (p provisioning) setUp() {
	p.shell("colloid init root@host1 --packages v1", "The cluster is ready")
	if again := p.shell("colloid init root@host1", "root@host1: unchanged"); strings.Contains(again, "+ ") {
		p.t.Errorf("a repeated init changed the policy:\n%s", again)
	}

	p.expect(2, "colloid init root@host2", "cells add")

	// The first attempt is interrupted while dpkg unpacks the package.
	adding, _ := p.background("exec colloid cells add root@host2")
	p.on(p.host(2), "until [ -e /usr/lib/colloid ]; do sleep 0.05; done")
	p.interrupt(adding)
	p.shell("colloid cells add root@host2", "root@host2 is a member")
	p.shell("colloid cells add admin@host3 --no-ingress --no-exec --no-sync-volumes", "add user admin to the groups")
	p.shell("colloid cells add root@host2 root@host1 admin@host3; colloid context ls", "root@host1, root@host2, admin@host3\n")
	p.shell("colloid cluster policy show edged", "root@host2:\n  listen http :80\n  listen https :443\nadmin@host3:\n")
	p.shell("ssh host3 '! grep -h ^[a-z] /etc/colloid/*d.policy'; ssh host2 grep ^sync_volumes /etc/colloid/mountd.policy")
	p.shell(`test "$(colloid --ssh admin@host3 cells | grep -c alive)" = 3; test "$(colloid cluster token ls -o json)" = []`)
}

// deploy builds an application and serves it over HTTPS with nothing but the default policy.
func (p provisioning) deploy() {
	p.write("app/Dockerfile", `FROM scratch
COPY busybox /bin/
COPY base /
COPY www /www
STOPSIGNAL SIGKILL
CMD ["busybox", "httpd", "-f", "-h", "/www"]
`)

	p.write("compose.yaml", `name: site
services:
  web:
    build: app
    deploy: {placement: {constraints: ["node.hostname == host2"]}}
    x-colloid: {ingress: app.example.com port=80 tls=local}
`)

	p.write("app/www/index.html", "first\n")
	p.shell(`cp "$(command -v busybox)" app; head -c 5000000 /dev/urandom >app/base`)
	p.expect(1, "colloid apply", "add --build") // unlike up, apply builds nothing by itself
	p.shell("colloid up --build --wait; colloid exec site-web/0 -- busybox true", "sending 3 of 3 layers")
	p.awaitPage(0, "first")
	p.shell("colloid up -d --build", "sending 0 of 3 layers", "site-web unchanged")

	// The last layer is now 1 MB of incompressible data.
	p.write("app/www/index.html", "hello\n")
	p.shell("head -c 1000000 /dev/urandom >app/www/data; buildah build --layers --format=docker -t localhost/site-web app")
	before := p.sentBytes()
	p.shell("colloid images push localhost/site-web", "sending 1 of 3 layers")
	sent := p.sentBytes() - before
	p.t.Logf("pushing a layer of 1,000,000 bytes sent %d bytes", sent)
	if sent > 2_000_000 {
		p.t.Error("that is more than 2 MB")
	}

	p.shell("colloid up --pull always --wait", "site-web updated")
	p.awaitPage(0, "hello")
}

// sentBytes returns the number of bytes that the laptop has sent over IPv4, with all headers.
func (p provisioning) sentBytes() int {
	text := p.shell(`awk '/^IpExt:/ { for (i = 1; i <= NF; i++) { if (i == column) print $i; if ($i == "OutOctets") found = i }
		column = found }' /proc/net/netstat`)
	count, err := strconv.Atoi(strings.TrimSpace(text))
	p.check(err)
	return count
}

// deployWithoutFirstHost cuts the power of the host that the context lists first, and that has the pushed image.
func (p provisioning) deployWithoutFirstHost() {
	p.shell("colloid context set default root@host1 root@host2 admin@host3") // forgets which host answered last
	p.check(p.host(1).PowerOff())
	p.write("app/www/index.html", "last\n")
	p.shell("colloid up --build --wait", "warning: root@host1: ", "site-web updated")
	p.awaitPage(1, "last")
	p.expect(1, "colloid cluster policy rm runnerd exec", "root@host2: wrote", "root@host1: log in", "cluster apply")
	p.shell("! grep 'exec [*]' colloid.cluster")
}

func (p provisioning) awaitPage(cell int, want string) {
	script := fmt.Sprintf("colloid network ingress ca >ca.pem; curl -sS -m 5 --cacert ca.pem --resolve app.example.com:443:%s "+
		"https://app.example.com/ | grep -x %s", p.hosts.All[cell].Address, want)
	p.wait("the edge serves the page", func(ctx context.Context) error {
		return p.cluster.AtOperator(p.command(ctx, script).Run)
	})
}

func (p provisioning) editPolicy() {
	p.expect(1, "colloid cluster policy add runnerd 'port_min many'", "port_min", "no host was changed")
	p.shell("colloid cluster policy add runnerd 'port_min 25'; ssh host3 grep -x \"'port_min 25'\" /etc/colloid/runnerd.policy")
	p.shell(`echo n | script -qec "colloid cluster policy add runnerd 'port_min 25'" /dev/null`, "root@host1: unchanged")
	p.expect(1, `echo n | script -qec "colloid cluster policy add runnerd 'port_min 26'" /dev/null`, "[y/N]")
	p.expect(1, "colloid cluster policy add mountd 'sync_volumes true' 'sync_volumes false'", "given twice", "no host was changed")
	p.shell("grep 'port_min 25' colloid.cluster")
	p.shell("colloid cluster policy rm runnerd port_min; ssh host3 '! grep ^port_min /etc/colloid/runnerd.policy'", "- port_min 25")

	const login = " | colloid images login a.example -u anna --no-verify"
	shown := p.shell(`echo old` + login + `; printf %s 'hunter2 "${x}" #'` + login)
	if strings.Contains(shown, "hunter2") {
		p.t.Errorf("the password was shown:\n%s", shown)
	}

	p.shell("ssh host3 'cd /etc/colloid; stat -c %a registries.credentials; cat registries.credentials'",
		"600\nregistry a.example { username anna; password \"hunter2 \\\"\\${x}\\\" #\" }\n")
	p.shell("colloid images logout a.example; ssh host2 test ! -s /etc/colloid/registries.credentials")
}

func (p provisioning) upgrade() {
	// The daemon of this release does not start, so the upgrade must stop at the first host.
	p.buildBrokenRelease()
	p.expect(3, "colloid cells upgrade --packages broken --timeout 20s", "root@host1: not healthy after", "2 more hosts")
	p.shell("ssh host2 dpkg-query -W colloid", "0.0.1")
	p.shell("colloid cells", "warning: root@host1: ", "using root@host2")

	p.shell("colloid --ssh root@host1 cells upgrade --packages v2 --force --allow-downgrade", "not running -> 0.0.2")

	// The server's own key proves nothing.
	fromURL := "colloid cells upgrade --packages " + p.serveReleases() + "/v2"
	p.expect(2, fromURL, "--packages-key")
	p.expect(3, fromURL+" --ssh root@host2 --force --packages-key id.pub", "not signed by")
	p.shell(fromURL+" --packages-key v2/key.pub", "root@host1: 0.0.2, unchanged", "admin@host3 runs 0.0.2")
	p.expect(1, "colloid cells upgrade --packages v1 --force", "--allow-downgrade", "no host was changed")
	p.shell("ssh host2 grep ^listen /etc/colloid/edged.policy")
	p.awaitPage(1, "hello")
}

// buildBrokenRelease writes a release whose meshd does not start to the directory "broken".
func (p provisioning) buildBrokenRelease() {
	binaries, err := programs()
	p.check(err)
	p.shell("mkdir failing; ln -s " + binaries + "/* failing; rm failing/meshd")
	p.write("failing/meshd", "#!/bin/false\n")
	p.check(cluster.BuildRelease(p.t.Context(), p.path("broken"), "0.0.9", p.path("failing")))
}

// serveReleases serves the laptop's directory over HTTPS and returns its URL.
func (p provisioning) serveReleases() string {
	listener, err := p.cluster.Listen()
	p.check(err)
	certificate := imagetest.Certificate(p.t, listener.Addr())
	authority := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate.Certificate[0]})
	p.onAll(fmt.Sprintf("mkdir -p /etc/ssl/certs; echo '%s' >>/etc/ssl/certs/ca-certificates.crt", authority))

	server := &http.Server{Handler: http.FileServer(http.Dir(p.home))}
	go server.Serve(tls.NewListener(listener, &tls.Config{Certificates: []tls.Certificate{certificate}}))
	p.t.Cleanup(func() { server.Close() })
	return "https://" + listener.Addr().String()
}
