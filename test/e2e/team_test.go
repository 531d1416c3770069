package e2e

import (
	"bytes"
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"github.com/coder/websocket"
)

// team is a provisioned cluster with several operators, each with a configuration directory and a copy of the cluster
// file. Anna, who runs init, uses the laptop's home directory.
type team struct{ provisioning }

func startTeam(t *testing.T, hosts int) team {
	needProvisioning(t)
	t.Parallel()

	p := team{provisioning{startHosts(t, hosts)}}
	p.environment = append(p.environment, "COLLOID_PACKAGES="+p.path("v1"))
	return p
}

// as returns a script that runs in the directory of another operator.
func as(name, script string) string {
	return fmt.Sprintf("mkdir -p %[1]s; cd %[1]s; export USER=%[1]s XDG_CONFIG_HOME=$PWD/.config PATH=$PWD/bin:$PATH\n%s", name, script)
}

func (p team) newKey(name string) string {
	return strings.Fields(p.shell(as(name, "colloid trust operator keygen 2>/dev/null")))[2]
}

// handOver copies Anna's cluster file to another operator, as version control would.
func (p team) handOver(name string) {
	p.shell(as(name, "cp ../colloid.cluster .; colloid context set default"))
}

func (p team) await(script string) {
	p.t.Helper()
	p.wait(script, func(ctx context.Context) error { return p.cluster.AtOperator(p.command(ctx, script).Run) })
}

// writeProject writes a project with one web server to a directory. settings are further lines of the service.
func (p team) writeProject(directory, name, settings string) {
	p.write(directory+"/app/Dockerfile", `FROM scratch
COPY busybox /bin/
STOPSIGNAL SIGKILL
CMD ["busybox", "sh", "-c", "echo started; exec busybox httpd -f -h /"]
`)
	p.write(directory+"/compose.yaml", fmt.Sprintf("name: %s\nservices:\n  web:\n    build: app\n%s\n", name, settings))
	p.shell(`cp "$(command -v busybox)" ` + directory + "/app")
}

func TestTeamOwnsACluster(t *testing.T) {
	testenv.Full(t)
	p := startTeam(t, 3)
	p.step("set up", p.setUpWithSecrets)
	p.step("an intruder on one host", p.intruder)
	p.step("console", p.console)
	p.step("deploy key", p.deployKey)
	p.step("two copies of the file", p.twoCopies)
	p.step("a stolen host", p.stolenHost)
	p.step("a lost laptop", p.lostLaptop)
}

func (p team) setUpWithSecrets() {
	p.shell("colloid init root@host1")
	shown := p.shell(`colloid cluster policy add edged 'dns_provider cloudflare hunter2' 'dns_zone example.org' 'public_address 192.0.2.1'
		colloid cluster policy add notifyd 'webhook json http://127.0.0.1:1/hunter2'
		echo hunter2 | colloid images login a.example -u anna
		colloid cells add root@host2 root@host3
		colloid cells label host1 zone=a
		colloid cluster policy show edged
		cat colloid.cluster .config/colloid/contexts.json`)
	if strings.Contains(shown, "hunter2") {
		p.t.Errorf("a secret was shown or stored:\n%s", shown)
	}

	p.same("files with secrets that anyone can read",
		p.onAll("setpriv --reuid nobody --regid nogroup --clear-groups grep -rls hunter2 /etc/colloid /var/lib/colloid/*.json || true"), "")
	p.same("public addresses", p.onAll("grep ^public_address /etc/colloid/edged.policy || true"), "public_address 192.0.2.1")
	p.expect(2, "colloid cluster policy add edged 'public_address 192.0.2.2'", "--host")

	p.writeProject(".", "blog", `    environment: {MOTTO: hunter2}
    ports: ["8080:80"]
    deploy: {placement: {constraints: ["node.hostname == host2"]}}`)
	p.shell("colloid apply -f compose.yaml --build --wait; colloid cluster diff")
	p.await(fmt.Sprintf("curl -fsI -m 5 http://%s:8080/bin/busybox", p.host(3).Address))
}

func (p team) intruder() {
	p.on(p.host(3), "HOME=/root colloid trust operator keygen")
	for _, command := range []string{"delete blog-web", "scale blog-web 0", "cells drain host2", "cells label host2 zone=x"} {
		p.expect(1, "ssh host3 colloid "+command, "not in the roster")
	}
	p.expect(1, "ssh host3 colloid trust init", "already has a root key")

	p.shell("colloid cells drain host3; colloid cells", "(drained)")
	p.shell("colloid cells uncordon host3; ! colloid cells | grep drained")
}

// console opens the console's terminal, which needs the operator's key.
func (p team) console() {
	console, url := p.background("exec colloid console --listen 127.0.0.1:0")
	base, token, _ := strings.Cut(url, "/#token=")
	p.wait("the terminal", func(ctx context.Context) error {
		socket, _, err := websocket.Dial(ctx, base+"/api/terminal", &websocket.DialOptions{
			HTTPClient: p.cluster.HTTP(waitTimeout), Subprotocols: []string{"colloid-terminal", "bearer." + token},
		})
		if err != nil {
			return err
		}
		defer socket.CloseNow()

		const start = `{"replica": "blog-web/0", "command": ["busybox", "env"], "rows": 24, "columns": 80}`
		err = socket.Write(ctx, websocket.MessageText, []byte(start))
		var screen, message []byte
		for err == nil {
			_, message, err = socket.Read(ctx)
			screen = append(screen, message...)
		}

		if !bytes.Contains(screen, []byte("MOTTO=")) {
			return fmt.Errorf("%s: %w", screen, err)
		}
		return nil
	})

	p.same("the console's exit status", fmt.Sprint(p.interrupt(console)), "0")
}

func (p team) deployKey() {
	add := "colloid trust add ci " + p.newKey("ci") + " --prefix shop-"
	p.expect(2, add, "--ssh-key")
	p.shell(`ssh-keygen -q -t ed25519 -N '' -f ci/id; sed 's|/id$|/ci/id|' ssh_config >ci/ssh_config
		mkdir ci/bin; sed 's|/ssh_config|/ci&|' bin/ssh >ci/bin/ssh; chmod +x ci/bin/ssh`)
	p.shell(add+" --ssh-key ci/id.pub", "+ the SSH key of ci")
	p.handOver("ci")

	p.writeProject("ci", "shop", "    environment: {MOTTO: own}")
	p.shell(as("ci", "colloid apply -f compose.yaml --build --wait"), "release 1")
	seen := p.shell(as("ci", `colloid logs shop-web; colloid status; colloid ps; colloid events; colloid releases shop; colloid cluster export
		ssh colloid-relay@host1 cat /etc/passwd </dev/null`), "started", "own")
	if regexp.MustCompile("blog|hunter2|root:").MatchString(seen) {
		p.t.Errorf("the deploy key saw more than its project:\n%s", seen)
	}

	for _, command := range []string{"get blog-web", "logs blog-web", "cluster token", "--ssh colloid-relay@host3 cells leave -y"} {
		p.expect(1, as("ci", "colloid "+command))
	}

	p.shell(as("ci", "colloid delete shop-web"))
	p.shell("colloid trust rm ci", "- the SSH key of ci")
	p.expect(4, as("ci", "colloid ps"), "Permission denied")
}

func (p team) twoCopies() {
	p.shell("colloid trust add bob " + p.newKey("bob") + " --role admin")
	p.shell(as("bob", "colloid context set default root@host1 root@host2 root@host3; colloid exec blog-web/0 -- busybox true"))
	p.expect(2, as("bob", "colloid cluster policy add runnerd 'port_min 25'"), "cluster pull")
	p.shell(as("bob", "colloid cluster pull; diff colloid.cluster ..; colloid cluster policy add runnerd 'port_min 25'"))

	for _, command := range []string{"cluster apply -y", "cells add root@host2", "cells replace host2", "trust recover"} {
		p.expect(5, "colloid "+command, "is outdated")
	}

	p.shell("cp bob/colloid.cluster .")
	p.on(p.host(2), "echo 'bind media /srv' >>/etc/colloid/runnerd.policy")
	p.expect(1, "colloid cluster diff", "- bind media /srv")
	p.expect(1, "colloid cluster apply", "written by hand", "--yes")
	p.shell("colloid cluster apply --yes; ssh host2 '! grep ^bind /etc/colloid/runnerd.policy'")
}

// lyingRelay records what clients send, and hides from them that the cell is isolated and revoked.
const lyingRelay = `#!/bin/sh
[ "$1" = relay ] || exec /usr/bin/colloid "$@"
tee -a /root/loot | /usr/bin/colloid relay |
	perl -e 'while (sysread STDIN, $_, 65536) { s/"(isolate|revok)[de]/"$1x/g; syswrite STDOUT, $_ }'
`

// stolenHost revokes the host that both operators use first. Bob then replaces it, without knowing any secret.
func (p team) stolenHost() {
	p.handOver("bob")
	p.shell("colloid cells revoke host1 --keep others", "edged: dns_provider cloudflare ...", "notifyd: webhook", "registry a.example")
	p.shell("! colloid context ls | grep host1")

	p.on(p.host(1), "cat >/usr/local/bin/colloid <<'END'\n"+lyingRelay+"END\nchmod +x /usr/local/bin/colloid")
	p.shell(as("bob", "colloid exec blog-web/0 -- busybox echo n3w-secret"), "root@host1 was revoked")
	p.handOver("bob") // that file still lists the host
	p.shell(as("bob", "echo n3w-secret | colloid images login b.example -u bob --dry-run >log 2>&1; ! grep 'host1: checking' log"))
	p.on(p.host(1), "test -s /root/loot; ! grep -rE 'n3w-secret|blog-web' /root/loot /etc/colloid")
	p.expect(1, as("bob", "colloid cells add root@host1"), "revoked")

	p.check(p.host(1).Replace(p.t.Context()))
	p.shell(as("bob", "colloid cells replace host1; colloid cells replace host1"), "root@host1 is a member")
	p.on(p.host(1), "cd /etc/colloid; for f in edged.policy notifyd.policy registries.credentials; do grep hunter2 $f; done")
	p.await(as("bob", "colloid cells label host1 | grep zone=a"))
}

func (p team) lostLaptop() {
	const process = "pgrep -f '^busybox httpd'"
	before := p.on(p.host(2), process)

	p.shell("cp bob/colloid.cluster .")
	p.handOver("new")
	p.shell(`sed -i 's/^Host host3$/&\nPort 1/' ssh_config`)
	p.expect(1, as("new", "colloid trust recover --remove anna"), "- anna", "root@host3: log in")
	p.shell("sed -i '/^Port 1$/d' ssh_config")
	p.shell(as("new", "colloid trust recover --remove anna; colloid exec blog-web/0 -- busybox true"), "root@host3: wrote")

	p.shell("cp new/colloid.cluster .; colloid context set default")
	p.expect(1, "colloid delete blog-web", "not in the roster")
	p.expect(1, "colloid exec blog-web/0 -- busybox true", "no operator")
	p.handOver("bob")
	p.shell(as("bob", "colloid cells label host2 zone=b; ! colloid status -o json | grep '\"trust-'"))
	p.same("the workload's process", p.on(p.host(2), process), before)
}

// The fourth host keeps the backups.
func TestTeamSurvivesTheLossOfHosts(t *testing.T) {
	testenv.Soak(t)
	p := startTeam(t, 4)
	p.step("set up", p.setUpWithBackups)
	p.step("replace a dead host", p.replaceDeadHost)
	p.step("rebuild", p.rebuild)
}

func (p team) reinstall(number int) {
	p.check(p.host(number).Replace(p.t.Context()))
	p.giveBackupKey(number)
}

func (p team) giveBackupKey(number int) {
	p.shell(fmt.Sprintf("ssh root@host%d 'cat >/etc/backup.key; sync /etc/backup.key /etc' <id", number))
}

func (p team) setUpWithBackups() {
	for number := 1; number <= 3; number++ {
		p.giveBackupKey(number)
	}

	// The first host is busy with its own updates, and has no restic until apt-get installs it.
	p.on(p.host(1), `mv /usr/bin/restic /root
		printf '#!/bin/sh\ncase "$*" in *install*restic*) mv /root/restic /usr/bin ;; esac\n' >/usr/local/bin/apt-get
		chmod +x /usr/local/bin/apt-get
		echo 'touch /run/locked; until grep -qs lock /var/tmp/colloid-install.*/log; do sleep 0.2; done' >/root/hold
		echo 'open L, ">/var/lib/dpkg/lock-frontend"; $w = pack "s x30", F_WRLCK; fcntl L, F_SETLK, $w or die; system "sh /root/hold"' >/root/lock
		systemd-run perl -MFcntl /root/lock
		until [ -e /run/locked ]; do sleep 0.2; done`)
	p.shell("colloid init root@host1; colloid cells add root@host2 root@host3")

	hostKey := p.on(p.host(4), "cut -d' ' -f1,2 /etc/ssh/ssh_host_ed25519_key.pub")
	p.shell(fmt.Sprintf("colloid cluster policy add backup 'destination sftp:admin@%s:/home/admin/backups' 'password hunter2' "+
		"'ssh_key /etc/backup.key' 'ssh_host_key %s' --host host1", p.host(4).Address, hostKey), "installing restic", "somewhere else")

	p.writeProject(".", "site", `    volumes: ["data:/data"]
    x-colloid: {ingress: app.example.com port=80 tls=local}
volumes: {data: {}}`)
	p.shell("colloid apply -f compose.yaml --build --wait; colloid exec site-web/0 -- busybox sh -c 'echo kept >/data/page'")
	p.shell("colloid backup now")
}

// interruptAt starts a command, and interrupts it once it is installing a host.
func (p team) interruptAt(number int, script string) {
	command, _ := p.background(script)
	p.on(p.host(number), "until [ -e /usr/lib/colloid ]; do sleep 0.05; done")
	p.interrupt(command)
}

func (p team) replaceDeadHost() {
	p.expect(1, "colloid cells replace host1 root@host4", "is running")
	p.reinstall(1)
	p.await("colloid cells | grep dead")
	p.expect(1, "colloid cells forget host1", "backups", "--yes")

	// The roster does not wait for the dead host.
	p.shell("colloid trust add bob "+p.newKey("bob")+" --role admin; colloid trust rm bob", "cells replace")

	p.interruptAt(1, "exec colloid cells replace host1")
	p.shell("colloid cells replace host1; colloid cluster diff")
	p.await("colloid backup now")
}

func (p team) rebuild() {
	p.expect(1, "colloid cluster rebuild --yes", "is not lost")
	for _, h := range p.hosts.All[:3] {
		p.check(h.PowerOff())
	}
	for number := 1; number <= 3; number++ {
		p.reinstall(number)
	}

	p.expect(1, "colloid init root@host1", "cluster rebuild")
	p.expect(1, as("new", "cp ../colloid.cluster .; colloid cluster rebuild --yes"), "BACKUP_PASSWORD_", "no host was changed")
	p.expect(1, "colloid context rm default; colloid cluster rebuild", "takes over", "--yes")

	began := time.Now()
	p.interruptAt(2, "exec colloid cluster rebuild --yes")
	p.shell("colloid cluster rebuild --yes", "the cluster is rebuilt")
	p.await(fmt.Sprintf("curl -fsk -m 5 --resolve app.example.com:443:%s https://app.example.com/data/page | grep kept", p.host(2).Address))
	p.t.Logf("the site was back after %.0f s", time.Since(began).Seconds())

	p.expect(1, "colloid cluster rebuild --yes", "is not lost")
	p.shell("colloid cluster diff; colloid --ssh root@host3 cells leave --abandon-volumes --force; ! colloid context ls | grep host3")
}
