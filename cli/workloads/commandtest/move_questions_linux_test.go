package commandtest

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/testenv"
	"colloid.net/test/clitest"
)

// answering runs a command on a terminal, whose operator gives some answers, and then declines.
func (d *dockerShop) answering(answers string, arguments ...string) clitest.Result {
	master, slave := testenv.Terminal(d.t)
	master.WriteString(strings.Join(strings.Split(answers+"nnn", ""), "\n") + "\n")

	var output, said clitest.SharedBuffer
	arguments = append([]string{"-f", filepath.Join(d.directory, "compose.yaml")}, arguments...)
	code := d.Main(client.Environment{Input: slave, Output: &output, Errors: &said}, d.variables, arguments...)
	return clitest.Result{Exit: code, Output: output.String(), Errors: said.String()}
}

// fakeUFW stands for sudo on a host whose rules are in a file. It logs the commands of ufw.
const fakeUFW = `#!/bin/sh
cd "${0%/*}"
case "$*" in
*"list ruleset"*) cat rules ;;
*"ufw allow in on colloid+"*) echo exempt >>ufw.log; printf '%s\n' '-A ufw-user-input -i colloid+ -j ACCEPT' >>rules ;;
*"ufw allow from"*) echo open >>ufw.log; printf '%s\n' '-A ufw-user-input -p tcp --dport 8080 -j ACCEPT' >>rules ;;
*"ufw delete allow from"*) echo close >>ufw.log; sed -i '$d' rules ;;
esac
`

func shopBehindUFW(t *testing.T, rules string) *dockerShop {
	d := newDockerShop(t)
	d.write("sudo", fakeUFW)
	d.write("rules", "## iptables iptables\n-P INPUT DROP\n-N DOCKER-USER\n-N ufw-user-input\n-N ufw-user-forward\n-A INPUT -j ufw-user-input\n"+rules)
	return d
}

// expectUFW checks what has changed the firewall since the last call.
func (d *dockerShop) expectUFW(want string) {
	d.t.Helper()
	log, _ := os.ReadFile(filepath.Join(d.directory, "ufw.log"))
	d.write("ufw.log", "")
	if got := strings.Join(strings.Fields(string(log)), " "); got != want {
		d.t.Errorf("the firewall's changes are %q, want %q", got, want)
	}
}

func TestOnlyATerminalsYesChangesTheFirewall(t *testing.T) {
	d := shopBehindUFW(t, "")
	d.run("up", "--from-docker=shop", "--yes", "--accept=firewall").ExpectError(t, exit.Usage, "ufw drops the traffic", "ufw allow in on colloid+")
	d.answering("yn", "up").ExpectError(t, exit.Usage, "Open 8080/tcp to all IPv4 clients", "--accept firewall=8080/tcp")
	d.answering("yyn", "up").ExpectError(t, exit.Failed, "Move shop from Docker?", "nothing was changed")
	d.answering("yy", "up", "--dry-run").ExpectError(t, exit.OK)
	d.expectUFW("")
	d.expectChanges()

	d.write("events", "shop-db-run-1")
	d.answering("yyy", "up").ExpectError(t, exit.Failed, "Docker has it as before")
	d.expectUFW("exempt open close")

	d.write("events", "")
	d.answering("yy", "up").ExpectError(t, exit.OK, "shop has moved from Docker")
	d.expectUFW("open")
}

// The cluster knows nothing of a move until its images have arrived, but the firewall has changed by then.
func TestStatusShowsAMoveFromItsFirstChange(t *testing.T) {
	d := shopBehindUFW(t, "")
	journal := filepath.Join(d.variables["COLLOID_DIR"], "move.json")
	d.write("sudo", strings.Replace(fakeUFW, "echo open", "cp "+journal+" journal; echo open", 1))
	d.write("events", "shop-db-run-1")
	d.answering("yyy", "up").ExpectError(t, exit.Failed, "Docker has it as before")
	d.RunWith("", d.variables, "moved", "abandon", "shop").ExpectError(t, exit.OK)
	d.expectUFW("exempt open close")

	// This is what a command leaves that is killed once it has opened the port.
	if err := os.Rename(filepath.Join(d.directory, "journal"), journal); err != nil {
		t.Fatal(err)
	}
	if r := d.RunWith("", d.variables, "status"); !strings.Contains(r.Output, "PENDING: moving shop from Docker") || strings.Contains(r.Output, "colloid up -d") {
		t.Errorf("the status is\n%s", r.Output)
	}

	d.RunWith("", d.variables, "moved", "abandon", "shop").ExpectError(t, exit.OK)
	d.expectUFW("close")
}

func TestNoPortIsOpenedAgainstOtherRules(t *testing.T) {
	const exempt = "-A ufw-user-input -i colloid+ -j ACCEPT\n"
	for name, c := range map[string]struct{ rules, port, want string }{
		"a rule for the port": {"-A ufw-user-input -s 203.0.113.0/24 -p tcp --dport 8080 -j ACCEPT\n", "8080:80", "as with --accept firewall=8080/tcp?"},
		"a limit for Docker":  {"-A DOCKER-USER -s 198.51.100.0/24 -j DROP\n", "8080:80", "as with --accept docker-user?"},
		"a database":          {"", "8080:5432", "127.0.0.1:8080:5432"},
		"ufw's routes": {"-A DOCKER-USER -j ufw-user-forward\n-A DOCKER-USER -p tcp -j DROP\n-A ufw-user-forward -s 203.0.113.0/24 -p tcp --dport 80 -j ACCEPT\n",
			"8080:80", "ufw allow from 203.0.113.0/24 to any port 8080 proto tcp"},
	} {
		t.Run(name, func(t *testing.T) {
			d := shopBehindUFW(t, exempt+c.rules)
			d.edit("compose.yaml", "8080:80", c.port)
			if c.port != "8080:80" {
				d.edit("containers.json", "80/tcp", "5432/tcp")
			}

			d.answering("yyy", "up").ExpectError(t, exit.OK, c.want)
			d.expectUFW("")
		})
	}
}

func TestNoQuestionPrecedesAFinalRefusal(t *testing.T) {
	d := shopBehindUFW(t, "")
	d.edit("compose.yaml", "8080:80", "8080:80, 8081:80")

	r := d.answering("yyy", "up")
	first := strings.Index(r.Errors, "does not publish port 8081")
	if r.Exit != exit.Usage || strings.Contains(r.Errors, "[y/N]") || first < 0 || first > strings.Index(r.Errors, "ufw drops") {
		t.Errorf("got the status %d, and\n%s", r.Exit, r.Errors)
	}
}

func TestMoveAsksAboutEachMountThatBecomesReadOnly(t *testing.T) {
	d := newDockerShop(t)
	t.Chdir(d.directory)
	os.Mkdir("app", 0o700)
	d.write("rows", "1")
	d.edit("compose.yaml", "depends_on: [db]", "volumes: ['.:/app', './rows:/rows']")

	d.run("up", "--from-docker=shop", "--accept=read-only-file=rows").ExpectError(t, exit.Usage, "may write to the directory .,", "--accept read-only-file="+d.directory+".")
	d.answering("yy", "up").ExpectError(t, exit.Failed, "read-only-file="+d.directory+"?", "read-only-file="+d.directory+"/rows?", "Move shop from Docker?")
}

func TestMoveAsksAboutAWebrootWithOtherFiles(t *testing.T) {
	d := newDockerShop(t)
	t.Chdir(d.directory)
	os.MkdirAll("www/.well-known/acme-challenge", 0o700)
	d.write("www/index.html", "welcome")
	d.edit("compose.yaml", "depends_on: [db]", "volumes: ['./www:/www:ro']")

	d.run("up", "--from-docker=shop", "--dry-run").ExpectError(t, exit.Usage, "./www is a webroot", "add --attach", "--accept stale-directory="+d.directory+"/www")
	d.run("up", "--from-docker=shop", "--accept=stale-directory=www").ExpectError(t, exit.OK, "certbot's renewals through ./www, which stays a copy")
	if volumes := d.Held("spread.shop-web").Volumes; len(volumes) > 0 {
		t.Errorf("the copy has become %+v", volumes)
	}
}
