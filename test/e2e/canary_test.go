package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/runnerd/image/imagetest"
)

// Every password of the canary test begins with "canary-". One that goes on with "argument" is an argument of a container's own
// program, or of the operator's own command, and so may appear in a list of processes.
var (
	canary         = regexp.MustCompile(`.{0,120}canary-.{0,60}`)
	canaryArgument = regexp.MustCompile(`canary-argument-\w+`)
)

// canaryProject is the Compose file. Its parameters are the registry, and the version of the passwords.
const canaryProject = `services:
  db:
    image: %[1]s/team/box:1
    entrypoint: [sh, -c, 'test "$$MODE" != crash && exec httpd -f -h /data', canary-argument-entrypoint%[2]d]
    command: [canary-argument-command%[2]d]
    stop_signal: SIGKILL
    environment:
      MODE: ${MODE}
      LITERAL: canary-literal%[2]d
      INTERPOLATED: ${PASSWORD}
      URL: postgres://app:canary-url%[2]d@db/shop
    env_file: db.env
    labels: {token: canary-label%[2]d}
    secrets: [file, variable]
    configs: [settings]
    volumes: ["data:/data", "./db.conf:/etc/db.conf:ro"]
    healthcheck:
      test: [CMD, sh, /etc/db.conf, canary-argument-health%[2]d]
      interval: 1s
      retries: 1
    x-colloid: {update: deadline=20s min_ready=2s}
  app:
    build: {context: app, args: {NPM_TOKEN: canary-build%[2]d}}
    command: sleep 9999
    stop_signal: SIGKILL
secrets:
  file: {file: secret.txt}
  variable: {environment: SECRET}
configs:
  settings: {content: canary-config%[2]d}
volumes: {data: {}}
`

// canaryCheck is the health check. Once it fails, it prints all that it knows.
const canaryCheck = `test ! -e /tmp/sick || {
	echo "refused: $1 $LITERAL $INTERPOLATED $FROM_FILE ${URL%@*}" $(cat /run/secrets/* /settings)
	exit 1
} # canary-mounted`

// canaryShop is a Docker host on which the user admin works, so that sudo logs every command that runs as root.
type canaryShop struct {
	dockerHost
	registry *imagetest.Registry

	mutex    sync.Mutex
	notified []string // the bodies of the notifications
}

// writeProject writes the files. No password passes through an argument.
func (h *canaryShop) writeProject(version int, mode string) {
	h.t.Helper()
	h.writeFile("shop/compose.yaml", fmt.Sprintf(canaryProject, h.registry.Host, version))
	h.writeFile("shop/.env", fmt.Sprintf("MODE=%s\nPASSWORD=canary-dotenv%d\nSECRET=canary-variable%[2]d\n", mode, version))
	h.writeFile("shop/db.env", fmt.Sprintf("FROM_FILE=canary-envfile%d\n", version))
	h.writeFile("shop/secret.txt", fmt.Sprintf("canary-secret%d\n", version))
}

// expectNoCanary fails the test for each place of a text that has a password.
func (h *canaryShop) expectNoCanary(where, text string) {
	h.t.Helper()
	leaks := slices.Compact(slices.Sorted(slices.Values(canary.FindAllString(text, -1))))
	for _, leak := range leaks[:min(len(leaks), 10)] {
		h.t.Errorf("a password is in %s: %s", where, leak)
	}
}

// operate runs a script in the project's directory, with the secrets of the backup and the webhook in its environment.
func (h *canaryShop) operate(script string, texts ...string) {
	h.t.Helper()
	said := h.asAdmin("set -a; . ./secrets; set +a; cd shop; "+script, texts...)
	h.t.Logf("$ %s\n%s", script, said)
	h.expectNoCanary("the output of "+script, said)
}

// look runs the commands that show the state.
func (h *canaryShop) look() {
	h.t.Helper()
	const script = `cd shop; for command in status "status --verbose" "status shop" "status shop-db" "ps -a" "explain db" events "releases shop"; do
			colloid $command || true; colloid $command -o json || true
		done
		colloid status --metrics; sudo colloid cluster audit tail; colloid cluster diff || true; colloid doctor || true
		for helper in backup notifyd; do colloid cluster policy show $helper; done
		sudo docker ps -a; cat ../colloid.cluster`
	h.expectNoCanary("the state", h.asAdmin(script, "shop-db"))
}

// startWebhook returns the URL of a server that collects notifications.
func (h *canaryShop) startWebhook() string {
	listener, err := h.cluster.Listen()
	h.check(err)

	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		h.mutex.Lock()
		defer h.mutex.Unlock()

		// The first one fails, so that the hosts have an error to report.
		h.notified = append(h.notified, string(body))
		if len(h.notified) == 1 {
			http.Error(w, "no such hook: "+r.URL.Path, http.StatusBadGateway)
		}
	})}
	go server.Serve(listener)
	h.t.Cleanup(func() { server.Close() })
	return "http://anna:canary-webhook@" + listener.Addr().String() + "/canary-topic"
}

func (h *canaryShop) notifications() string {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	return strings.Join(h.notified, "\n")
}

// watchArguments collects the command lines of all processes, as any account can.
const watchArguments = `systemd-run --quiet --unit=watch --uid=nobody -p StandardOutput=append:/root/arguments sh -c \
	'while sleep 0.05; do ps -eww -o args=; done | perl -ne "\$| = 1; print unless \$seen{\$_}++"'`

func TestNoPasswordLeaks(t *testing.T) {
	testenv.Full(t)
	needDockerHost(t)
	t.Parallel()

	h := &canaryShop{dockerHost: startDockerHostAmong(t, classicStore, 2)}
	var allow string
	h.registry, allow = h.startRegistry()
	h.registry.Push(t, "team/box:1", imagetest.Busybox(t, runtime.GOARCH, v1.Config{}))
	h.registry.Wrap(passwords("anna", "canary-registry"))
	bucket := startBucket(h.hostsFixture, "canary-key")

	h.step("the server under Docker", func() {
		h.writeProject(1, "work")
		h.writeFile("shop/db.conf", canaryCheck)
		h.writeFile("shop/app/Dockerfile", "FROM "+h.registry.Host+"/team/box:1\nARG NPM_TOKEN\nRUN test -n \"$NPM_TOKEN\"\n")
		h.writeFile("login", "canary-registry")
		h.writeFile("secrets", "COLLOID_BACKUP_PASSWORD=canary-backup\nCOLLOID_BACKUP_KEY=anna:canary-key\nWEBHOOK_URL="+h.startWebhook()+"\n")
		h.asRoot("usermod -aG docker admin")
		h.asAdmin("docker login --username anna --password-stdin " + h.registry.Host + " <login; cd shop; docker compose up -d --wait --quiet-pull")
		h.asRoot(watchArguments)
	})

	h.step("the setup and the move", func() {
		h.initCluster()
		h.operate(allow + "; colloid images login --username anna " + h.registry.Host + " <../login")
		h.operate("colloid cluster policy add notifyd 'webhook json ${WEBHOOK_URL}'")
		h.operate("colloid backups setup "+bucket, "backups go to")
		h.operate("colloid up --dry-run --from-docker=shop; colloid up --wait --from-docker=shop", "shop has moved from Docker")
		h.operate("colloid backups now", "saved")
		h.look()
	})

	h.step("a failed update, and a rollback", func() {
		h.writeProject(2, "crash")
		h.operate("colloid up --dry-run; colloid up --dry-run -o json", "env INTERPOLATED changes", "command changes", "health changes")
		h.operate("! colloid up --wait --build")
		h.look()
		h.operate("colloid rollback shop --wait --yes", "env INTERPOLATED changes")
	})

	h.step("a failing health check", func() {
		h.writeProject(1, "work") // the rollback has kept the newer secret, so this is an edit
		h.operate("colloid exec -T db sh -c 'touch /tmp/sick' canary-argument-exec")
		h.awaitText("su admin -c 'colloid status shop-db' || true", "refused: ")
		h.wait("the notification", func(context.Context) error {
			if !strings.Contains(h.notifications(), "refused: ") {
				return errors.New("got " + h.notifications())
			}
			return nil
		})
		h.look()
		h.operate("colloid exec -T db rm /tmp/sick")
	})

	h.step("a backup and a restore", func() {
		h.operate("colloid backups now; colloid backups ls; colloid backups ls -o json; colloid delete -p shop --yes", "saved")
		h.operate("colloid restore shop --yes", "shop restored")
		h.look()
	})

	h.step("a second host", func() {
		second := h.host(2)
		key := h.asAdmin("mkdir -p .ssh; ssh-keygen -qt ed25519 -N '' -f .ssh/id_ed25519\n" +
			"echo StrictHostKeyChecking no >.ssh/config; cat .ssh/id_ed25519.pub")
		h.on(second, "echo '"+strings.TrimSpace(key)+"' >>.ssh/authorized_keys")
		h.write("registry.pem", string(h.registry.CA))
		h.shell("ssh root@host2 install -D -m 644 /dev/stdin /etc/ssl/certs/registry.pem <registry.pem")

		before := h.notifications()
		h.operate("colloid exec -T db sh -c 'head -c 200000000 /dev/urandom >/data/ballast; sync'")
		h.operate("colloid cells add --packages /opt/v1 root@" + second.Address.String())
		if sent := strings.TrimPrefix(h.notifications(), before); strings.Contains(sent, `"volume-`) {
			t.Errorf("the new host has caused a notification:%s", sent)
		}
		h.expectNoCanary("the second journal", h.on(second, "journalctl --all"))
	})

	arguments := h.asRoot("systemctl stop watch; cat /root/arguments", "restic", "canary-argument-health")
	h.expectNoCanary("a list of processes", canaryArgument.ReplaceAllString(arguments, ""))
	h.expectNoCanary("a notification", h.notifications())
	h.expectNoCanary("the journal", h.asRoot("journalctl --all -o export | tr -d '\\000'", "colloid-runnerd", "COMMAND="))
	h.expectNoCanary("an audit journal", h.asRoot("cat /var/lib/colloid/*/audit*", "shop-db"))
}
