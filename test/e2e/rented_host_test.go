package e2e

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// ubuntuStore is that of a host that imitates Ubuntu.
var ubuntuStore = imageStore{name: "ubuntu", release: cluster.Ubuntu}

// startUbuntuHost boots a host that imitates a rented Ubuntu server with the newest Compose, and installs Colloid's package as admin.
// It makes the test parallel.
func startUbuntuHost(t *testing.T) dockerHost {
	t.Helper()
	needDockerHostWith(t, ubuntuStore)
	if _, err := os.Stat(cluster.NewestCompose()); err != nil {
		t.Skip("needs the newest Compose: run .ci/install .ci/packages-soak")
	}
	t.Parallel()

	f := startHostsWith(t, cluster.HostsOptions{Hosts: 1, Release: cluster.Ubuntu})
	f.check(f.hosts.InstallCompose(t.Context(), cluster.NewestCompose()))
	h := dockerHost{f, f.host(1), ubuntuStore}
	h.asAdmin("sudo --version; readlink /usr/bin/sync; ip route; resolvectl dns; sudo docker info", "sudo-rs", "cargo", "10.0.0.0/8", "io.containerd.snapshotter")

	h.shell("tar -chf - v1 v2 | ssh admin@host1 'sudo tar -C /opt -xf -'")
	h.asAdmin("sudo sh /opt/v1/install.sh /opt/v1")
	return h
}

const quickStartWithDatabase = `services:
  web: {` + boxService + `, ports: ["8080:80"], volumes: ["./data:/www"]}
  db: {` + boxService + `}
`

// The host's own network lies within the range from which Colloid takes the containers' addresses.
func TestReadmeQuickStartOnARentedHost(t *testing.T) {
	testenv.Full(t)
	h := startUbuntuHost(t)
	if !netip.MustParsePrefix("10.64.0.0/10").Contains(h.Address) {
		t.Fatalf("the host has the address %v", h.Address)
	}

	// As for Pi-hole, systemd-resolved gives up port 53. A web server stands in for the name server.
	h.asRoot(`echo DNSStubListener=no >>/etc/systemd/resolved.conf; systemctl restart systemd-resolved
		ln -sf /run/systemd/resolve/resolv.conf /etc`)
	h.loadImage("box:1", boxImage(t, "1", nil))
	h.writeFile("dns/compose.yaml", "services: {dns: {"+boxService+", ports: ['53:80', '53:53/udp']}}")
	h.writeFile("shop/compose.yaml", quickStartWithDatabase)
	h.asAdmin("cd dns; sudo docker compose up -d; cd ../shop; mkdir data; echo 3 >data/price; sudo docker compose up -d")

	// A directory stands in for the bucket. On a terminal, admin agrees to everything.
	// Outside a session of its own, sudo-rs would read the answers.
	const prepare = "setsid -w sudo sh -c 'install -d -o colloid-backup /var/backups/colloid; systemctl restart colloid-backup' </dev/null"
	local := strings.NewReplacer(
		"colloid init localhost\n", "colloid init localhost\n"+prepare+"\n",
		"s3:https://s3.example.com/bucket/colloid", "/var/backups/colloid", "'s3_key ACCESS_KEY_ID SECRET_ACCESS_KEY' ", "")
	h.writeFile("quick-start", local.Replace(documentedBlock(t, "../../README.md", "colloid init localhost")))
	t.Log(h.shell(`printf 'y\ny\ny\ny\n' | ssh -tt admin@host1 'cd shop && COLLOID_BACKUP_PASSWORD=phrase sh -e ../quick-start'`))

	h.asAdmin("cd shop; echo 4 >>data/price; sudo docker compose exec -T web wget -qO- db; colloid backups ls", "welcome", "shop")
	h.same("the site, for a neighbour", h.shell(fmt.Sprintf("curl -sSm 5 %s:8080/price", h.Address)), "3\n4\n")
	h.asAdmin("cd dns; sudo docker compose restart")
	h.awaitText(fmt.Sprintf("curl -sSm 5 %s:53", h.Address), "welcome")
	h.awaitText("colloid status", "shop")
	h.asRoot("nft list ruleset", "table inet colloid")
}

// The host is like RHEL, which has no dpkg, and whose sudo does not look in /usr/local/bin.
func TestMoveRefusesWhileSudoWouldMissTheLink(t *testing.T) {
	testenv.Full(t)
	h := startUbuntuHost(t)
	h.initCluster()
	h.loadImage("box:1", boxImage(t, "1", nil))
	h.writeFile("shop/compose.yaml", "services: {web: {"+boxService+", ports: ['8080:80']}}")
	h.asRoot(`rm /usr/bin/dpkg-divert; sed -i 's|/usr/local/[a-z]*:||g' /etc/sudoers; cd ~admin/shop; docker compose up -d`)

	const move = "cd shop; colloid up --from-docker=shop --yes"
	refusal := h.expectAs("admin", 2, move, "`sudo docker` would run /usr/bin/docker")
	h.asAdmin(regexp.MustCompile("`(echo .*)`").FindStringSubmatch(refusal)[1])

	h.asAdmin(move)
	h.awaitText("curl -sSm 5 127.0.0.1:8080", "welcome")
	h.asAdmin("cd shop; sudo docker compose stop; ! curl -sSm 5 127.0.0.1:8080")
}

func TestColloidFitsIntoUbuntu(t *testing.T) {
	testenv.Full(t)
	if _, err := exec.LookPath("knotd"); err != nil {
		t.Skip("needs the Debian package knot")
	}

	h := startUbuntuHost(t)
	plan := h.asAdmin("colloid init localhost")
	h.loadImage("box:1", boxImage(t, "1", nil))
	h.writeFile("shop/compose.yaml", quickStartProject)
	h.asAdmin(`cd shop; mkdir data; echo 3 >data/price; sudo docker compose up -d; colloid up --from-docker=shop --attach --accept no-backup`)

	h.step("the plan and the reference name each port", func() {
		reference, err := os.ReadFile("../../docs/reference/ports.md")
		h.check(err)

		ports := h.on(h.Host, `ss -Hlntup | grep -vE 'sshd|systemd|containerd|docker|:8080 ' | awk '{ sub(/.*:/, "", $5); print $5 }' | sort -u`)
		for port := range strings.FieldsSeq(ports) {
			if word := regexp.MustCompile(`\b` + port + `\b`); !word.MatchString(plan) || !word.Match(reference) {
				t.Errorf("docs/reference/ports.md or this plan lacks the port %s:\n%s", port, plan)
			}
		}
		if !strings.Contains(ports, "12421") {
			t.Errorf("found only the ports %q", ports)
		}
	})

	h.step("a write of policy flushes no file system", func() {
		h.asRoot(`systemd-run -q --wait --pipe --uid=admin --working-directory=/home/admin -p 'SystemCallFilter=~sync syncfs' \
			colloid cluster policy add runnerd 'port_min 25'`)
	})

	h.step("a failed certificate names a forgotten AAAA record", func() { checkStrayRecord(h) })

	h.step("needrestart leaves the daemons alone after an upgrade", func() {
		const daemons = "systemctl show -p InvocationID colloid-runnerd colloid-mountd colloid-bpfd colloid-meshd"
		h.asAdmin("sudo sh /opt/v2/install.sh /opt/v2")
		before := h.asRoot(daemons)
		h.asAdmin("sudo needrestart -l -r a")
		h.same("the daemons", h.asRoot(daemons), before)
	})

	h.step("an @reboot job finds the live directory", func() {
		h.asAdmin(`echo '@reboot cat shop/data/price >seen.new 2>&1; mv seen.new seen' | crontab`)
		h.check(h.Reboot(t.Context()))
		h.awaitText("cat ~admin/seen", "")
		h.same("the job's output", h.on(h.Host, "cat ~admin/seen"), "3")
	})
}

// checkStrayRecord lets an order fail. Unlike Let's Encrypt, the test's CA prefers IPv4, so here the A record leads to no server either.
func checkStrayRecord(h dockerHost) {
	startPebble(h.t, h.cluster, h.hosts.Operator(), h.hosts.Operator(), 3600)
	h.shell("ssh root@host1 'cat >/etc/ca.pem' <" + filepath.Join(h.cluster.Directory, "ca/cert"))
	h.asAdmin(fmt.Sprintf("colloid cluster policy add edged 'acme_directory https://%s:14000/dir' 'acme_roots /etc/ca.pem'", h.hosts.Operator()))

	h.writeFile("shop/compose.override.yaml", "services: {web: {x-colloid: {ingress: stray.test port=80}}}")
	h.asAdmin("cd shop; colloid up -d")
	h.awaitText("colloid status | tr -s '\\n ' ' '", "Remove the AAAA record 2001:db8::7 of stray.test")
	h.asAdmin("cd shop; rm compose.override.yaml; colloid up -d")
}
