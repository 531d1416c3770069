package e2e

import (
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// ubuntuStore is that of a host that imitates Ubuntu.
var ubuntuStore = imageStore{name: "ubuntu", release: cluster.Ubuntu}

// startUbuntuHost boots a host that imitates a rented Ubuntu server with the newest Compose, and installs Colloid's package as admin.
// It makes the test parallel.
func startUbuntuHost(t *testing.T) dockerHost {
	t.Helper()
	needDockerHostWith(t, ubuntuStore)
	if _, err := os.Stat(cluster.NewestCompose()); err != nil {
		t.Skip("needs the newest Compose: run .ci/install .ci/packages-full")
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

const nameServerProject = `services:
  dns:
    image: dnsmasq:1
    command: dnsmasq --no-daemon --no-resolv --no-hosts --local=/lan/ --host-record=printer.lan,192.0.2.9
    ports: ["53:53", "53:53/udp"]
`

// The host's own network lies within the range from which Colloid takes the containers' addresses.
func TestReadmeQuickStartOnARentedHost(t *testing.T) {
	testenv.Full(t)
	nameServer := debimage.Image(t, v1.Config{}, debimage.Layer(t, "/usr/sbin/dnsmasq"))
	h := startUbuntuHost(t)
	if !netip.MustParsePrefix("10.64.0.0/10").Contains(h.Address) {
		t.Fatalf("the host has the address %v", h.Address)
	}

	// As for Pi-hole, systemd-resolved gives up port 53, and the host then asks the name server under Docker.
	h.asRoot(`echo DNSStubListener=no >>/etc/systemd/resolved.conf; systemctl restart systemd-resolved
		rm /etc/resolv.conf; echo nameserver 127.0.0.1 >/etc/resolv.conf`)
	h.loadImage("box:1", boxImage(t, "1", nil))
	h.loadImage("dnsmasq:1", nameServer)
	h.writeFile("dns/compose.yaml", nameServerProject)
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
	h.awaitText("colloid status", "shop")
	h.asRoot("nft list ruleset", "table inet colloid")

	checkNames := func() {
		h.awaitText("getent hosts printer.lan", "192.0.2.9")
		h.shell(fmt.Sprintf("busybox nslookup -type=a printer.lan %s | grep 192.0.2.9", h.Address))
		h.asAdmin("cd shop; sudo docker compose exec -T web sh -c 'nslookup -type=a printer.lan.; wget -qO- db'", "192.0.2.9", "welcome")
	}
	h.step("the name server restarts under Docker", func() {
		h.asAdmin("cd dns; sudo docker compose restart")
		checkNames()
	})
	h.step("the name server moves too", func() {
		h.asAdmin("cd dns; colloid up --from-docker=dns --yes --wait")
		checkNames()
	})
	h.step("a neighbour counts as a neighbour", func() { checkNeighbour(h) })
}

// neighbourProject has a server that prints the address of its client, and whom the edge has named.
const neighbourProject = `services:
  web:
    image: box:1
    stop_signal: SIGKILL
    command: httpd -f -h /www
    ports: ["8081:80"]
    configs: [{source: who, target: /www/cgi-bin/who, mode: 0755}]
    x-colloid: {ingress: "office.test port=80 tls=none allow=10.0.0.0/8"}
configs:
  who:
    content: |
      #!/bin/sh
      printf '\r\nclient %s, for %s.' "$$REMOTE_ADDR" "$$HTTP_X_FORWARDED_FOR"
`

// checkNeighbour tries the rules that tell a private network from the containers. The laptop's address lies within their range.
func checkNeighbour(h dockerHost) {
	neighbour := h.hosts.Operator().String()
	h.writeFile("office/compose.yaml", neighbourProject)
	h.asAdmin("cd office; colloid up --wait")

	// A published port sees the neighbour's own address, and so does a route, whose allow= admits no container.
	h.expect(0, fmt.Sprintf("curl -sSm 5 %s:8081/cgi-bin/who", h.Address), neighbour)
	visit := fmt.Sprintf("curl -sSm 5 -H 'Host: office.test' -H 'X-Forwarded-For: 10.1.2.3' %s/cgi-bin/who", h.Address)
	h.expect(0, visit, "for "+neighbour+".")
	h.asAdmin("cd shop; ! colloid exec -T web wget -qO- --header 'Host: office.test' edge.colloid.internal", "403")

	// The neighbour may be a load balancer.
	h.asAdmin("colloid cluster policy add edged 'trusted_proxies 10.0.0.0/8'")
	h.shell(fmt.Sprintf("for try in $(seq 60); do %s | grep 'for 10.1.2.3' && exit; sleep 1; done; false", visit))

	// A container reaches the neighbour.
	var server net.Listener
	h.check(h.hosts.AtOperator(func() (err error) {
		server, err = net.Listen("tcp", neighbour+":8000")
		return err
	}))
	defer server.Close()
	go func() { _ = http.Serve(server, http.RedirectHandler("/", http.StatusOK)) }() // it ends with the listener
	h.asAdmin("cd shop; colloid exec -T web wget -SO- "+neighbour+":8000", "200 OK")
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

// part runs a subtest on the host, so that its failure does not hide those of the later parts.
func (h dockerHost) part(name string, run func(h dockerHost)) {
	h.t.Run(name, func(t *testing.T) {
		own := *h.laptop
		own.t = t
		h.laptop = &own
		run(h)
	})
}

func TestColloidFitsIntoUbuntu(t *testing.T) {
	testenv.Full(t)
	if _, err := exec.LookPath("knotd"); err != nil {
		t.Skip("needs the Debian package knot")
	}

	h := startUbuntuHost(t)
	h.asRoot("cp /usr/libexec/docker/cli-plugins/docker-compose /usr/local/bin; ufw allow ssh; ufw --force enable")
	plan := h.asAdmin("colloid init localhost")
	h.asRoot("ufw disable")
	h.loadImage("box:1", boxImage(t, "1", nil))
	h.writeFile("shop/compose.yaml", quickStartProject)
	h.asAdmin(`cd shop; mkdir data; echo 3 >data/price; sudo docker compose up -d; colloid up --from-docker=shop --attach --accept no-backup`)

	h.part("init has one next step, and leaves the firewall to the move", func(h dockerHost) {
		if strings.Count(plan, "`colloid up") != 1 || strings.Contains(plan, "ufw") {
			h.t.Errorf("init printed:\n%s", plan)
		}
	})

	h.part("a downloaded docker-compose reaches both Colloid and Docker", func(h dockerHost) {
		h.writeFile("blog/compose.yaml", "services: {web: {"+boxService+"}}")
		h.asAdmin("cd blog; sudo docker-compose up -d; sudo docker.distrib ps; sudo docker-compose down", "blog-web-1")
		h.asAdmin("cd shop; sudo env PATH=/usr/bin:/bin /usr/local/bin/docker-compose exec -T web cat /www/price", "3")
		h.asAdmin("cd shop; sudo docker-compose stop; if curl -sSm 5 127.0.0.1:8080; then exit 1; fi; sudo docker-compose start")
	})

	h.part("doctor names a dropped capability", func(h dockerHost) {
		if report := h.asRoot("colloid doctor"); strings.Contains(report, "CAP_") {
			h.t.Errorf("doctor misses a capability that no operator has dropped:\n%s", report)
		}
		h.asRoot(`d=/etc/systemd/system/colloid-bpfd.service.d; mkdir $d; printf '[Service]\nCapabilityBoundingSet=~CAP_BPF\n' >$d/override.conf
			systemctl daemon-reload; systemctl restart colloid-bpfd; colloid doctor`, "bpfd lacks CAP_BPF")
		h.asRoot("grep CapPrm /proc/$(systemctl show -P MainPID colloid-bpfd)/status", "0000000000003000")
	})

	h.part("the plan and the reference name each port", func(h dockerHost) {
		reference, err := os.ReadFile("../../docs/reference/ports.md")
		h.check(err)

		ports := h.on(h.Host, `ss -Hlntup | grep -vE 'sshd|systemd|containerd|docker|:8080 ' | awk '{ sub(/.*:/, "", $5); print $5 }' | sort -u`)
		for port := range strings.FieldsSeq(ports) {
			if word := regexp.MustCompile(`\b` + port + `\b`); !word.MatchString(plan) || !word.Match(reference) {
				h.t.Errorf("docs/reference/ports.md or this plan lacks the port %s:\n%s", port, plan)
			}
		}
		if !strings.Contains(ports, "12421") {
			h.t.Errorf("found only the ports %q", ports)
		}
	})

	h.part("a write of policy flushes no file system", func(h dockerHost) {
		h.asRoot(`systemd-run -q --wait --pipe --uid=admin --working-directory=/home/admin -p 'SystemCallFilter=~sync syncfs' \
			colloid cluster policy add runnerd 'port_min 25'`)
	})

	h.part("a failed certificate names a forgotten AAAA record", checkStrayRecord)

	h.part("needrestart leaves the daemons alone after an upgrade", func(h dockerHost) {
		const daemons = "systemctl show -p InvocationID colloid-runnerd colloid-mountd colloid-bpfd colloid-meshd"
		h.asAdmin("sudo sh /opt/v2/install.sh /opt/v2")
		before := h.asRoot(daemons)
		h.asAdmin("sudo needrestart -l -r a")
		h.same("the daemons", h.asRoot(daemons), before)
	})

	// The reboot forgets this mount.
	const mountDisk = "mount --bind /srv/disk /srv/media"
	h.writeFile("tv/compose.yaml", "{x-colloid: {host: {host1: [/srv/media]}}, services: {web: {"+boxService+", ports: ['8082:80'], volumes: ['/srv/media:/www']}}}")
	h.asRoot("install -d -o nobody -g nogroup /srv/disk /srv/media; echo film >/srv/disk/index.html; " + mountDisk)
	h.asAdmin(`colloid cluster policy add runnerd 'path /srv/media project=tv'; cd tv; colloid up --wait
		echo '@reboot cat shop/data/price >seen.new 2>&1; mv seen.new seen' | crontab`)
	h.check(h.Reboot(t.Context()))

	h.part("a service waits for its disk", func(h dockerHost) {
		h.awaitText("colloid status | tr -s '\\n ' ' '", "/srv/media was a mount point")
		h.asRoot("if curl -sSm 5 127.0.0.1:8082; then exit 1; fi; " + mountDisk)
		h.awaitText("curl -sSm 5 127.0.0.1:8082", "film")
	})

	h.part("an @reboot job finds the live directory", func(h dockerHost) {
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
