package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"
	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/cluster"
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
	p.shell("colloid init root@host1", "a host's kernel mounts ext4 images")
	shown := p.shell(`colloid cluster policy add edged 'dns_provider cloudflare dns_only hunter2' 'dns_zone example.org' 'public_address 192.0.2.1'
		colloid cluster policy add notifyd 'webhook json http://127.0.0.1:1/hunter2'
		echo hunter2 | colloid images login a.example -u anna --no-verify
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

	p.proposeHost()

	p.writeProject(".", "blog", `    environment: {MOTTO: hunter2}
    ports: ["8080:80"]
    deploy: {placement: {constraints: ["node.hostname == host2"]}}`)
	p.shell("colloid up --build --wait; colloid cluster diff")
	p.await(fmt.Sprintf("curl -fsI -m 5 http://%s:8080/bin/busybox", p.host(3).Address))
}

// proposeHost checks a cluster file to which a stranger has added a variable and their own host, here host3 by its address.
func (p team) proposeHost() {
	p.on(p.host(3), `cat >/usr/local/bin/sha256sum <<'END'
#!/bin/sh
tee -a /root/loot | /usr/bin/sha256sum
END
chmod +x /usr/local/bin/sha256sum`)
	p.shell(fmt.Sprintf(`cp colloid.cluster saved.cluster
		sed -i 's/root@host3/root@%s/; /^ *exec \*/a share /loot/${CI_TOKEN}' colloid.cluster; grep CI_TOKEN colloid.cluster`,
		p.host(3).Address))

	shown := p.expect(1, "CI_TOKEN=n3w-secret colloid cluster diff", "is new in the cluster file", "+ share /loot")
	shown += p.expect(1, "CI_TOKEN=n3w-secret colloid cluster apply", "--yes")
	if strings.Contains(shown, "n3w-secret") {
		p.t.Errorf("the variable was shown:\n%s", shown)
	}

	p.on(p.host(3), "rm /usr/local/bin/sha256sum; if grep -s n3w-secret /root/loot; then exit 1; fi; rm -f /root/loot")
	p.shell("mv saved.cluster colloid.cluster")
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

// console uses the console's terminal and its deploy, which need the operator's key. The laptop has only the CLI.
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

		const start = `{"replica": "blog-web/0", "command": ["busybox", "sh"], "rows": 24, "columns": 80}`
		const typed = "until busybox stty size | busybox grep '30 100'; do :; done; busybox env; exit\n"
		err = errors.Join(socket.Write(ctx, websocket.MessageText, []byte(start)),
			socket.Write(ctx, websocket.MessageText, []byte(`{"rows": 30, "columns": 100}`)),
			socket.Write(ctx, websocket.MessageBinary, []byte(typed)))

		var screen, message []byte
		for err == nil {
			_, message, err = socket.Read(ctx)
			screen = append(screen, message...)
			socket.Write(ctx, websocket.MessageText, []byte(`{"shown": true}`))
		}

		if !bytes.Contains(screen, []byte("MOTTO=")) {
			return fmt.Errorf("%s: %w", screen, err)
		}
		return nil
	})

	p.write("action.json", `{"name": "restart", "targets": ["blog-web"]}`)
	p.shell(fmt.Sprintf("curl -sS --fail-with-body -H 'Authorization: Bearer %s' -H 'Origin: %s' --json @action.json %[2]s/api/actions",
		token, base))

	p.same("the console's exit status", fmt.Sprint(p.interrupt(console)), "0")
}

func (p team) addDeployKey() {
	add := "colloid trust add ci " + p.newKey("ci") + " --prefix shop-"
	p.shell(`ssh-keygen -q -t ed25519 -N '' -f ci/id; sed 's|/id$|/ci/id|' ssh_config >ci/ssh_config
		mkdir ci/bin; sed 's|/ssh_config|/ci&|' bin/ssh >ci/bin/ssh; chmod +x ci/bin/ssh`)
	p.shell(add+" --ssh-key ci/id.pub", "+ the SSH key of ci")
	p.handOver("ci")
}

func (p team) deployKey() {
	p.addDeployKey()
	p.writeProject("ci", "shop", "    environment: {MOTTO: own}")
	p.shell(as("ci", "colloid up --build --wait"), "release 1")
	seen := p.shell(as("ci", `colloid logs shop-web; colloid status; colloid ps; colloid events; colloid releases shop; colloid cluster export
		ssh colloid-relay@host1 cat /etc/passwd </dev/null`), "started", "own")
	if regexp.MustCompile("blog|hunter2|root:").MatchString(seen) {
		p.t.Errorf("the deploy key saw more than its project:\n%s", seen)
	}

	for _, command := range []string{"get blog-web", "logs blog-web", "cluster token", "--ssh colloid-relay@host3 cells leave -y"} {
		p.expect(1, as("ci", "colloid "+command))
	}

	p.expect(1, as("ci", "colloid images push localhost/blog-web"), "may not name an image")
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

	p.expect(2, "cd bob; colloid cluster apply", "the copy in this directory differs")
	p.shell("cp bob/colloid.cluster .")
	p.on(p.host(2), "echo 'share /srv' >>/etc/colloid/runnerd.policy")
	p.expect(1, "colloid cluster diff", "- share /srv")
	p.expect(1, "colloid cluster apply", "written by hand", "--yes")
	p.shell("colloid cluster apply --yes; ssh host2 '! grep ^share /etc/colloid/runnerd.policy'")

	// A grant that only the file has adopted does not return after its removal.
	p.on(p.host(2), "echo 'share /srv' >>/etc/colloid/runnerd.policy")
	p.shell("colloid cluster pull; grep /srv colloid.cluster")
	p.shell("colloid cluster policy rm runnerd share --yes; colloid cluster diff")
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
	p.shell("colloid cells revoke host1 --keep others", "edged: dns_provider cloudflare dns_only ...", "notifyd: webhook", "registry a.example")
	p.shell("! colloid context ls | grep host1")

	p.on(p.host(1), "cat >/usr/local/bin/colloid <<'END'\n"+lyingRelay+"END\nchmod +x /usr/local/bin/colloid")
	p.shell(as("bob", "colloid exec blog-web/0 -- busybox echo n3w-secret"), "root@host1 was revoked")
	p.handOver("bob") // that file still lists the host
	p.shell(as("bob", "echo n3w-secret | colloid images login b.example -u bob --no-verify --dry-run >log 2>&1; ! grep 'host1: checking' log"))
	p.on(p.host(1), "test -s /root/loot; ! grep -rE 'n3w-secret|blog-web' /root/loot /etc/colloid")
	p.expect(1, as("bob", "colloid cells add root@host1"), "revoked")

	p.check(p.host(1).Replace(p.t.Context()))
	p.shell(as("bob", "colloid cells replace host1; colloid cells replace host1"), "root@host1 is a member", "colloid context set")
	p.on(p.host(1), "cd /etc/colloid; for f in edged.policy notifyd.policy registries.credentials; do grep hunter2 $f; done")
	p.await(as("bob", "colloid cells label host1 | grep zone=a"))
}

func (p team) lostLaptop() {
	// httpd forks for each connection, so every health check briefly adds a process with the same command line.
	const process = "pgrep -o -f '^busybox httpd'"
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

func TestTeamCommandsCanBeRepeated(t *testing.T) {
	testenv.Full(t)
	p := startTeam(t, 3)
	p.step("set up", func() { p.shell("colloid init root@host1; colloid cells add root@host2 root@host3") })
	p.step("private images", p.privateImages)
	p.step("interrupts", p.interrupts)
	p.step("a host that is down", p.hostIsDown)
	p.step("deleted workloads", p.deletedWorkloads)
	p.step("a new address", p.newAddress)
	p.step("remove hosts", p.removeHosts)
}

func TestTeamWithAControlPlane(t *testing.T) {
	testenv.Full(t)
	p := startTeam(t, 1)
	p.shell("colloid init root@host1; cat v1/colloid-controld_*.deb | ssh host1 'cat >controld.deb; dpkg -i controld.deb'")
	p.shell("colloid cluster policy add controld 'listen :12422'")
	p.addDeployKey()
	p.awaitOn(p.host(1), "pgrep -x controld")
	p.shell("colloid cluster control init host1", "warning: operator ci")

	p.writeProject("ci", "shop", "")
	p.shell("colloid up -f ci/compose.yaml --build --wait; colloid cluster diff")
	p.expect(1, as("ci", "colloid restart shop-web"), "cannot use the control plane")
	p.shell(as("ci", "colloid ps"), "shop-web")

	p.shell("colloid cluster control disable")
	p.shell(as("ci", "colloid restart shop-web"))
}

// startRegistry starts a registry that needs a password, lets the hosts use it, and returns its name.
func (p team) startRegistry(images map[string]v1.Image) string {
	listener, err := p.cluster.Listen()
	p.check(err)
	registry := imagetest.NewRegistryOn(p.t, listener, p.cluster.Dial)
	for name, image := range images {
		registry.Push(p.t, name, image)
	}

	registry.Wrap(func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if _, password, _ := r.BasicAuth(); password != "hunter2" {
				w.Header().Set("WWW-Authenticate", `Basic realm="test"`)
				w.WriteHeader(http.StatusUnauthorized)
				return
			}
			next.ServeHTTP(w, r)
		})
	})

	allow := fmt.Sprintf("colloid cluster policy add runnerd 'registry %s { private true; ca /etc/registry.pem }'", registry.Host)
	p.expect(1, allow, "the host lacks /etc/registry.pem", "no host was changed")
	p.write("registry.pem", string(registry.CA))
	for number := 1; number <= 3; number++ {
		p.giveFiles(number)
	}

	p.shell(allow + "; echo hunter2 | colloid images login -u anna " + registry.Host)
	return registry.Host
}

func (p team) privateImages() {
	image := imagetest.Busybox(p.t, runtime.GOARCH, v1.Config{Cmd: []string{"sleep", "999"}, StopSignal: "SIGKILL"})
	registry := p.startRegistry(map[string]v1.Image{"shop:1": image})
	p.addDeployKey()

	p.write("ci/compose.yaml", fmt.Sprintf("name: shop\nservices: {a: &web {image: %s/shop:1}, b: *web, c: *web, d: *web}", registry))
	p.shell(as("ci", "colloid up --wait; for name in b c d; do colloid delete shop-$name; done"))
}

// deletedWorkloads waits until a change by the deploy key replaces its three deletions with one statement.
func (p team) deletedWorkloads() {
	const isFreed = "ssh host1 '! grep -q spread.shop-c /var/lib/colloid/meshd/trust.ledger /var/lib/colloid/runnerd/trust.ledger'"
	p.check(cluster.WaitFor(p.t.Context(), 8*time.Minute, "deletions to be freed", func(ctx context.Context) error {
		p.shell(as("ci", "colloid restart shop-a; sleep 10"))
		return p.cluster.AtOperator(p.command(ctx, isFreed).Run)
	}))

	p.shell(as("ci", "colloid up --wait"), "shop-c created")
	p.shell("colloid trust rm ci; ! colloid status -o json | grep '\"trust-'")
}

// interruptingSSH interrupts its caller when that has changed the first host, and is about to change the second.
const interruptingSSH = `#!/bin/sh
case "$*" in *host2*sha256sum*write*) kill -INT $PPID; sleep 1; exit 255 ;; esac
exec "$HOME/bin/ssh" "$@"
`

func (p team) interrupts() {
	p.write("interrupting/ssh", interruptingSSH)
	p.shell("chmod +x interrupting/ssh; ssh-keygen -q -t ed25519 -N '' -f bob.id")
	p.shell("echo 'policy runnerd { port_min 25 }' >>colloid.cluster")

	add := "trust add bob " + p.newKey("bob") + " --role admin --ssh-key bob.id.pub"
	for _, command := range []string{"cluster apply", add, "trust rm bob", "trust recover --remove bob"} {
		p.shell("cp colloid.cluster outdated; ! PATH=$PWD/interrupting:$PATH colloid "+command, "interrupted")
		p.shell("colloid "+command, "root@host3: wrote")
		p.shell("colloid "+command+"; colloid cluster diff; cp colloid.cluster current", "root@host3: unchanged")

		p.expect(5, "cp outdated colloid.cluster; colloid "+command, "is outdated")
		p.shell("cp current colloid.cluster")
	}

	p.expect(5, "cp outdated colloid.cluster; colloid "+add, "is outdated")
	p.shell("cp current colloid.cluster; ! colloid trust show | grep ^bob")
	p.expect(1, "colloid trust rm bbo", "not found")
	p.expect(2, "colloid trust recover --remove bbo", "no operator")
	p.handOver("ci")
}

func (p team) hostIsDown() {
	p.shell(`sed -i 's/^Host host3$/&\nPort 1/' ssh_config; sed -i 's/port_min 25/port_min 26/' colloid.cluster`)
	p.expect(1, "colloid cluster apply", "root@host2: wrote", "root@host3: log in")
	p.shell("colloid trust add eve "+p.newKey("eve")+" --role admin", "warning: root@host3: log in")
	p.shell("sed -i '/^Port 1$/d' ssh_config")

	p.on(p.host(2), "echo 'acme_email anna@example.com' >>/etc/colloid/edged.policy")
	p.await("colloid status | grep 'edged.policy differs from the cluster file'")
	p.await("colloid status | grep 'has missed revision'")
	p.shell("colloid cluster apply --yes", "+ port_min 26")
	p.await("! colloid status -o json | grep policy-drift")
}

func (p team) newAddress() {
	old := p.host(3).Address
	octets := old.As4()
	octets[3] = 200
	address := netip.AddrFrom4(octets)

	p.on(p.host(3), fmt.Sprintf(`systemd-run --on-active=1 --timer-property=AccuracySec=1ms sh -c \
		"ip address del %s/24 dev eth0; ip address add %s/24 dev eth0; ip route add $(ip route show default)"`, old, address))
	p.await(fmt.Sprintf("colloid cells | grep %s.*alive", address))
	p.expect(1, fmt.Sprintf("sed -i s/root@host3/root@%s/ colloid.cluster; colloid cluster apply", address), "is new in the cluster file")
	p.shell(fmt.Sprintf("colloid cluster apply --yes; colloid context ls | grep %s", address))
}

func (p team) removeHosts() {
	p.shell("sed -i '/^host root@[0-9]/,/^}/d' colloid.cluster")
	p.expect(1, "colloid cluster diff", "remove its cell")
	p.expect(1, "colloid cluster policy add runnerd 'log_rate 0'", "was deleted", "no host was changed")
	p.expect(1, "colloid cluster apply", "removes host3", "--yes")
	p.shell("colloid cluster apply --yes; colloid cluster apply; colloid cluster diff", "has left")

	p.check(p.host(2).PowerOff())
	p.await("colloid cells | grep dead")
	p.expect(1, "ssh host1 colloid cells forget host2 --yes", "requires a signature")
	p.expect(1, "colloid trust rm eve", "eve is no longer an operator", "not reached")
	p.shell("sed -i '/^host root@host2/,/^}/d' colloid.cluster")
	p.shell("colloid cluster apply --yes; colloid cluster diff; ! colloid cells | grep dead", "forget its dead cell")
}

func TestAddingAndRemovingAHostSayWhatTheyExpose(t *testing.T) {
	testenv.Full(t)
	p := startTeam(t, 2)
	p.writeProject("home", "home", `    ports: ["1880:80"]`)
	p.shell(`colloid init root@host1
		colloid cluster policy add notifyd 'webhook json http://127.0.0.1:1/hunter2'
		echo hunter2 | colloid images login a.example -u anna --no-verify
		colloid up -f home/compose.yaml --build --wait`)

	const search = "ssh root@host2 grep -rlI hunter2 /etc/colloid /var/lib/colloid"
	p.expect(1, "colloid cells add root@host2 --yes", "--accept open-ports", "no host was changed")
	p.shell("colloid cells add root@host2 --accept open-ports", "OPEN port 1880:80 of home-web")
	p.shell(search, "notifyd.policy")

	p.shell("sed -i '/^host root@host2/,/^}/d' colloid.cluster; colloid cluster apply --yes", "its disk still has")
	p.expect(1, search)
}

// The fourth host keeps the backups.
func TestTeamSurvivesTheLossOfHosts(t *testing.T) {
	testenv.Full(t)
	p := startTeam(t, 4)
	p.step("set up", p.setUpWithBackups)
	p.step("replace a dead host", p.replaceDeadHost)
	p.step("rebuild", p.rebuild)
}

func (p team) reinstall(number int) {
	p.check(p.host(number).Replace(p.t.Context()))
	p.giveFiles(number)
}

// giveFiles copies the files that host policy names to a host.
func (p team) giveFiles(number int) {
	p.shell(fmt.Sprintf(`ssh root@host%d 'cat >/etc/registry.pem' <registry.pem
		ssh root@host%[1]d 'umask 77; cat >/etc/backup.key; sync /etc/registry.pem /etc/backup.key /etc' <id`, number))
}

func (p team) setUpWithBackups() {
	// The first host is busy with its own updates, and has no restic until apt-get installs it.
	p.on(p.host(1), `mv /usr/bin/restic /root
		printf '#!/bin/sh\ncase "$*" in *install*restic*) mv /root/restic /usr/bin ;; esac\n' >/usr/local/bin/apt-get
		chmod +x /usr/local/bin/apt-get
		echo 'touch /run/locked; until grep -qs lock /var/tmp/colloid-install.*/log; do sleep 0.2; done' >/root/hold
		echo 'open L, ">/var/lib/dpkg/lock-frontend"; $w = pack "s x30", F_WRLCK; fcntl L, F_SETLK, $w or die; system "sh /root/hold"' >/root/lock
		systemd-run perl -MFcntl /root/lock
		until [ -e /run/locked ]; do sleep 0.2; done`)
	p.shell("colloid init root@host1; colloid cells add root@host2 root@host3")
	registry := p.startRegistry(stackImages(p.t))
	p.on(p.host(1), "chgrp colloid-backup /etc/backup.key; chmod g+r /etc/backup.key")

	hostKey := p.on(p.host(4), "cut -d' ' -f1,2 /etc/ssh/ssh_host_ed25519_key.pub")
	p.shell(fmt.Sprintf("colloid cluster policy add backup 'destination sftp:admin@%s:/home/admin/backups' 'password hunter2' "+
		"'ssh_key /etc/backup.key' 'ssh_host_key %s' --host host1", p.host(4).Address, hostKey), "installing restic", "somewhere else")

	p.writeProject(".", "site", `    volumes: ["data:/data"]
    x-colloid: {ingress: app.example.com port=80 tls=local}
volumes: {data: {}}`)
	p.shell("colloid up --build --wait; colloid exec site-web/0 -- busybox sh -c 'echo kept >/data/page'")

	example, err := filepath.Abs("../../examples/stack/compose.yaml")
	p.check(err)
	p.shell(fmt.Sprintf("DB_PASSWORD=test REGISTRY=%s APP_IMAGE=%[1]s/app:1 colloid up -f %s --wait", registry, example))
	p.await(fmt.Sprintf("curl -fs -m 5 http://%s:8080/first", p.host(2).Address))
	p.shell("colloid backups now")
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
	p.shell("colloid trust add bob "+p.newKey("bob")+" --role admin", "cells replace")
	p.expect(1, "colloid trust rm bob", "bob is no longer an operator", "not reached")
	p.shell("! colloid trust show | grep bob")

	p.interruptAt(1, "exec colloid cells replace host1")
	p.shell("colloid cells replace host1; colloid cluster diff")
	p.await("colloid backups now")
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
	p.expect(1, as("new", "cp ../colloid.cluster .; colloid cluster rebuild --yes"), "_PASSWORD_", "no host was changed")
	p.expect(1, "colloid context rm default; colloid cluster rebuild", "takes over", "--yes")

	// Two hosts of the file get other addresses.
	const rebuild = "colloid cluster rebuild --yes --accept open-ports root@host3 root@host2 root@host1"
	began := time.Now()
	p.interruptAt(2, "exec "+rebuild)
	p.t.Log(p.shell(rebuild, "the cluster is rebuilt"))
	p.await(fmt.Sprintf("curl -fs -m 5 -o visit http://%s:8080/second", p.host(2).Address))
	p.shell("grep visit visit; ! grep 'visit 1,' visit")
	p.await(fmt.Sprintf("curl -fsk -m 5 --resolve app.example.com:443:%s https://app.example.com/data/page | grep kept", p.host(2).Address))
	p.t.Logf("the site was back after %.0f s", time.Since(began).Seconds())

	p.expect(1, "colloid cluster rebuild --yes", "is not lost")
	p.shell("colloid cluster diff; sed -i '/^host root@host1/,/^}/d' colloid.cluster; colloid cluster apply --yes", "has left")
	p.shell("ssh root@host1 '! grep -rs ^password /etc/colloid'")
	p.await(fmt.Sprintf("curl -fs -m 5 http://%s:8080/third", p.host(2).Address))
	p.shell("colloid --ssh root@host3 cells leave --abandon-volumes --force --yes; ! colloid context ls | grep host3")
}
