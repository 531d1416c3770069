package commandtest

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
)

// edit replaces a text in one of the fixture's files.
func (d *dockerShop) edit(name, old, next string) {
	text, err := os.ReadFile(filepath.Join(d.directory, name))
	if err != nil || !strings.Contains(string(text), old) {
		d.t.Fatalf("%s lacks %q: %v", name, old, err)
	}
	d.write(name, strings.ReplaceAll(string(text), old, next))
}

func (d *dockerShop) plan(flags ...string) (code int, said string) {
	r := d.run(append([]string{"up", "--from-docker=shop", "--dry-run"}, flags...)...)
	return r.Exit, r.Errors
}

func TestMoveRefusesWhatIsWiderThanUnderDocker(t *testing.T) {
	const both = `{"HostIp": "0.0.0.0", "HostPort": "8080"}, {"HostIp": "::", "HostPort": "8080"}`
	bound := func(address string) func(*dockerShop) {
		return func(d *dockerShop) { d.edit("containers.json", both, `{"HostIp": "`+address+`", "HostPort": "8080"}`) }
	}
	inNetwork := func(settings string) func(*dockerShop) {
		return func(d *dockerShop) {
			d.edit("containers.json", `"NetworkSettings": {`, `"NetworkSettings": {"Networks": {"shop_default": {}}, `)
			d.write("networks.json", `[{"Name": "shop_default", `+settings+`}]`)
		}
	}
	const local = `"Options": {"com.docker.network.bridge.host_binding_ipv4": "127.0.0.1"}`

	for name, test := range map[string]struct {
		docker     func(*dockerShop)
		port, want string // want is empty if the move may go on
	}{
		"a forgotten variable":  {bound("127.0.0.1"), "'${BIND:-0.0.0.0}:8080:80'", `write "127.0.0.1:8080:80"`},
		"the daemon's default":  {bound("127.0.0.1"), "8080:80", "only on 127.0.0.1"},
		"the advised line":      {bound("127.0.0.1"), "127.0.0.1:8080:80", ""},
		"another address":       {bound("192.0.2.1"), "192.0.2.2:8080:80", "only on 192.0.2.1"},
		"IPv4 on both sides":    {bound("0.0.0.0"), "0.0.0.0:8080:80", ""},
		"IPv6 only":             {bound("::"), "8080:80", `write "[::]:8080:80"`},
		"a narrower port":       {bound("0.0.0.0"), "127.0.0.1:8080:80", ""},
		"a new port":            {bound("0.0.0.0"), "8081:80", "does not publish port 8081/tcp"},
		"another protocol":      {bound("0.0.0.0"), "0.0.0.0:8080:80/udp", "does not publish port 0.0.0.0:8080/udp"},
		"an internal network":   {inNetwork(`"Internal": true`), "8080:80", "internal: true"},
		"a network without ICC": {inNetwork(`"Options": {"com.docker.network.bridge.enable_icc": "false"}`), "8080:80", "cannot reach each other"},
		"a stopped container": {func(d *dockerShop) {
			inNetwork(local)(d)
			d.edit("containers.json", `"Running": true`, `"Running": false`)
		}, "8080:80", "only on 127.0.0.1"},
		"a service without a container": {func(d *dockerShop) {
			d.write("networks.json", `[{"Name": "bridge", `+local+`}]`)
			d.edit("compose.yaml", "services: {", "services: {admin: {image: web:1, ports: [9000:80]}, ")
		}, "8080:80", `write "127.0.0.1:9000:80"`},
	} {
		t.Run(name, func(t *testing.T) {
			d := newDockerShop(t)
			d.edit("compose.yaml", "8080:80", test.port)
			test.docker(d)

			code, said := d.plan("--force", "--accept=firewall,docker-user")
			if (code == exit.OK) != (test.want == "") || !strings.Contains(said, test.want) {
				t.Errorf("got the status %d, want %q:\n%s", code, test.want, said)
			}
			d.expectChanges()
		})
	}
}

func TestMoveShowsAllRefusalsAtOnce(t *testing.T) {
	d := newDockerShop(t)
	d.write("sudo", `#!/bin/sh
case "$*" in *"list ruleset"*)
	printf '%s\n' '## iptables iptables' '-P INPUT DROP' '-N DOCKER-USER' '-A INPUT -i colloid+ -j ACCEPT' '-A DOCKER-USER ! -s 192.0.2.0/24 -j DROP'
esac`)
	d.edit("compose.yaml", "db: {image: db:1}, ", "")
	d.edit("compose.yaml", "depends_on: [db], ports: [", "x-colloid: {vip: '10.0.0.1:80 target=99'}, ports: [8081:80, ")

	d.run("up", "--from-docker=shop").ExpectError(t, exit.Usage, "targets port 99", "db, which the Compose files lack", "does not publish port 8081",
		"! -s 192.0.2.0/24 -j DROP", "--accept docker-user", "does not list port 8080/tcp", "--accept firewall")
	if _, said := d.plan(); strings.Contains(said, "does not list port 8081") {
		t.Errorf("the advice would open a port that Docker does not publish:\n%s", said)
	}
	if _, said := d.plan("--accept=firewall"); strings.Contains(said, "--accept firewall") || !strings.Contains(said, "--accept docker-user") {
		t.Errorf("with --accept firewall:\n%s", said)
	}
	d.expectChanges()
}

func TestUpKeepsBothFamiliesOfADeployedPort(t *testing.T) {
	d := newDockerShop(t)
	d.edit("compose.yaml", "8080:80", "'0.0.0.0:8080:80'")
	d.run("up", "--wait=false", "--start-empty").ExpectError(t, exit.OK)
	web := d.Held("spread.shop-web")
	if web.Ports[0].Families != workload.IPv4 {
		t.Fatalf("a new port is %+v", web.Ports[0])
	}

	// An earlier version has stored this for the same file.
	web.Ports[0].Families, web.Ports[0].Wildcard = 0, true
	earlier, err := workload.Encode(web)
	if err != nil {
		t.Fatal(err)
	}
	d.Drop("spread.shop-web")
	d.HoldValue("spread.shop-web", earlier)
	d.run("up", "--wait=false").Expect(t, exit.OK, "shop-db unchanged\nshop-web unchanged\n")

	for step, want := range [][2]string{{"'0.0.0.0:8080:80', '[::]:8080:80'", "8080:80"}, {"'0.0.0.0:8080:80'", "0.0.0.0:8080:80"}} {
		d.write("compose.yaml", "name: shop\nservices: {db: {image: db:1}, web: {image: web:1, ports: ["+want[0]+"]}}")
		d.run("up", "--wait=false").ExpectError(t, exit.OK)
		if got := d.Held("spread.shop-web").Ports; len(got) != 1 || got[0].String() != want[1] {
			t.Errorf("step %d of the alarm's remedy gives %v, want %s", step+1, got, want[1])
		}
	}
}
