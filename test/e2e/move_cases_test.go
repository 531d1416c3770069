package e2e

import (
	"fmt"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
)

// each runs a part of a test on the same host. The later parts run even if this one fails.
func (h dockerHost) each(name string, run func(dockerHost)) {
	h.t.Run(name, func(t *testing.T) {
		laptop := *h.laptop
		laptop.t = t

		own := h
		own.laptop = &laptop
		run(own)
	})
}

// boxProject writes a project with the service web, which has some further keys. It returns the command that enters its directory.
func (h dockerHost) boxProject(name, keys string) (enter string) {
	h.t.Helper()
	h.writeFile("project.yaml", fmt.Sprintf("services:\n  web: {image: 'box:1', stop_signal: SIGKILL, command: httpd -f -h /www, %s}\n", keys))
	h.asRoot("install -D -m 644 ~admin/project.yaml /srv/" + name + "/compose.yaml")
	return "cd /srv/" + name + "; "
}

// moveCommand moves the project in the working directory.
const moveCommand = "colloid up --from-docker=${PWD##*/} --accept no-backup"

func TestNoMoveOrFirstDeployLeavesOldDataUnasked(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	needDockerHost(t)
	t.Parallel()
	h := startDockerBoxes(t)
	h.asRoot("colloid init localhost; colloid moved link; docker save box:1 >box.tar; colloid images load box.tar")

	h.each("a new project's directory is live", func(h dockerHost) {
		in := h.boxProject("fresh", "volumes: ['./data:/www']")
		h.asRoot(in + "mkdir data; echo first >data/day")
		h.shell(`yes '' | head | ssh -tt root@host1 '` + in + `colloid up -d --accept no-backup'`)
		h.asRoot(in+"colloid exec -T web sh -c 'echo second >/www/day'; tar -c data | tar -xO", "second")
	})

	h.each("a database in the project's directory", func(h dockerHost) {
		in := h.boxProject("rows", "volumes: ['.:/app']")
		h.asRoot(in + "docker compose up -d; docker compose exec -T web touch /app/rows.db")
		h.expectAs("root", 2, in+moveCommand, "--accept read-only-file=/srv/rows")
	})

	h.each("a webroot with other files", func(h dockerHost) {
		in := h.boxProject("acme", "volumes: ['./www:/www:ro'], ports: ['8081:80']")
		h.asRoot(in + "mkdir www; touch www/.gitkeep; docker compose up -d; " + moveCommand)
		h.asRoot(in+"echo token >www/challenge; curl -fsSm 20 127.0.0.1:8081/challenge", "token")
	})

	h.each("a deploy from another machine", func(h dockerHost) {
		in := h.boxProject("chat", "volumes: ['rows:/www']")
		h.asRoot(in + "echo 'volumes: {rows: {}}' >>compose.yaml; docker compose up -d; docker compose exec -T web touch /www/row")
		h.shell("ssh root@host1 cat .config/colloid/operator.key >admin.key; chmod 600 admin.key; ssh root@host1 cat /srv/chat/compose.yaml >chat.yaml")
		h.expect(2, "COLLOID_OPERATOR_KEY=admin.key colloid --ssh root@host1 -p chat -f chat.yaml up -d",
			"Docker on host1 has data of chat, in the volume chat_rows", "--start-empty")
	})

	h.each("a directory fails to attach after the release", func(h dockerHost) {
		in := h.boxProject("late", "volumes: ['./data:/www']")
		h.asRoot(in + `mkdir data; touch data/row; docker compose up -d
			systemd-run -q sh -c 'until grep -qs "late[^}]*released" /etc/colloid/move.json; do sleep 0.02; done; chattr +i /srv/late'`)

		const move = moveCommand + " --accept stale-directory"
		h.expectAs("root", 1, in+move, "To finish the move, repeat the command")
		h.expectAs("root", 1, in+move, "--accept stale-directory=/srv/late/data")
		h.asRoot(in + "chattr -i .; " + moveCommand + "; colloid exec -T web touch /www/new; test -e data/new")
	})

	h.each("a directory on an overlay", func(h dockerHost) {
		in := h.boxProject("layered", "volumes: ['./data:/www']")
		h.asRoot(in + `mkdir data /srv/layers; mount -t tmpfs layers /srv/layers; mkdir /srv/layers/upper /srv/layers/work
			mount -t overlay -o lowerdir=/srv/layered,upperdir=/srv/layers/upper,workdir=/srv/layers/work overlay /srv/layered`)
		h.asRoot(in+"colloid up -d --attach=false; ! colloid volumes attach", "Move the project to a local file system")
	})
}

func TestFirstDeploysTakeTurns(t *testing.T) {
	testenv.Full(t)
	needDockerHost(t)
	t.Parallel()
	h := startDockerHostAmong(t, classicStore, 2)
	h.loadImage("box:1", releaseImage(t, "box"))
	h.asRoot("colloid init localhost; colloid moved link; docker save box:1 >box.tar; colloid images load box.tar")
	h.shell("ssh root@host1 'install -D -m 600 /dev/stdin .ssh/id_ed25519; echo StrictHostKeyChecking accept-new >.ssh/config' <id")

	const isInStep = "; colloid cluster diff; colloid status | (! grep 'moved update')"
	h.each("with each other", func(h dockerHost) {
		for _, name := range strings.Fields("one two three four") {
			h.boxProject(name, "")
		}
		h.asRoot(`for name in one two three four; do (cd /srv/$name; colloid up -d >log 2>&1 && touch ok) & done; wait
			cat /srv/*/log; ls /srv/one/ok /srv/two/ok /srv/three/ok /srv/four/ok` + isInStep)
	})

	h.each("with a new host", func(h dockerHost) {
		in := h.boxProject("five", "")
		h.asRoot(`colloid cells add --yes --packages /opt/v1 root@`+h.host(2).Address.String()+` >added 2>&1 & adding=$!
			while flock -n .config/colloid true && kill -0 $adding; do sleep 0.1; done
			`+in+`colloid up -d; wait $adding || { cat ~/added; false; }`+isInStep+"; docker compose restart", "waiting for another command")
	})
}

// These are the habits that work under Docker.
func TestDockersHabitsAfterAMove(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	onBothStores(t, dockersHabitsAfterAMove)
}

const slowDatabase = `services:
  db:
    image: app
    command: [sh, -c, "rm -f /data/stopped; trap 'sleep 3; touch /data/stopped; exit' TERM; while :; do sleep 0.1; done"]
    stop_grace_period: 1s
    deploy: {update_config: {monitor: 1s}}
    volumes: ["./data:/data"]
`

const addedServices = `services:
  new_db: {image: "box:1", container_name: ledger, stop_signal: SIGKILL, volumes: ["ledger:/data"]}
  worker: {image: "box:1", stop_signal: SIGKILL, scale: 2, command: [sh, -c, "until test -e /tmp/exit; do sleep 0.1; done; exit 7"], restart: "no"}
volumes: {ledger: {}}
`

func dockersHabitsAfterAMove(t *testing.T, h dockerHost) {
	h.loadImage("box:1", releaseImage(t, "box"))
	h.writeFile("shop/compose.yaml", slowDatabase)
	const in = "cd ~admin/shop; "
	build := func(version string) string {
		return `printf 'FROM box:1\nRUN echo ` + version + ` >/version\n' | su ci -c 'docker build -q -t app -'; `
	}

	h.asRoot("useradd -m -G docker ci; colloid init localhost; docker save box:1 >box.tar; colloid images load box.tar")
	h.asRoot(in + build("first") + "docker compose up -d; " + moveCommand + " --accept no-updates")

	h.each("a stop with a timeout", func(h dockerHost) {
		h.asRoot(in+"docker compose stop -t 30 || true; tar -c data | tar -t; docker compose start", "data/stopped")
	})

	h.each("the build of another account", func(h dockerHost) {
		h.asRoot(in+build("second")+"docker compose up -d; docker compose exec -T db cat /version", "second")
	})

	h.each("a copy with links", func(h dockerHost) {
		h.asRoot("mkdir site; ln -s /etc/hostname site/link; docker cp site shop-db-1:/; docker exec shop-db-1 readlink /site/link", "/etc/hostname")
	})

	h.each("the help of a flag", func(h dockerHost) {
		h.asRoot("colloid up --help | grep -e '--detach  '")
	})

	h.each("a file of variables", func(h dockerHost) {
		h.asRoot(`printf '# note\r\nA="b c"\r\nKEPT\n' >variables; KEPT=yes docker exec --env-file variables shop-db-1 sh -c 'echo "$A $KEPT."'`, `"b c" yes.`)
	})

	h.each("services that are added later", func(h dockerHost) {
		h.writeFile("shop/compose.override.yaml", addedServices)
		h.asRoot(in + "docker compose up -d")

		const all = "ledger shop-db-1 shop-worker-1 shop-worker-2"
		h.asRoot("docker ps --format '{{.Names}}' | sort | xargs", all)
		h.asRoot(in+"docker compose ps -q | sort | xargs", all)
		h.asRoot("docker ps -q -f label=com.docker.compose.service=new_db; docker exec ledger echo inside; docker compose ls", "ledger\ninside", "running(4)")
		h.asRoot(in+"docker compose top", "ledger\n", "shop-worker-2\n", "httpd -f")
		h.expectAs("root", 2, "docker run --rm -v shop_ledger:/data box:1 true", "exists only in Colloid")

		h.asRoot(`running=$(docker ps -q); docker stop $running; test -z "$(colloid ps -q)"; docker start $running`)
		h.expectAs("root", 7, in+`docker compose wait worker & for n in 1 2; do docker exec shop-worker-$n touch /tmp/exit; done; wait $!`,
			`"shop-worker-2" exited with status code 7`)
	})

	h.each("a script's down -v", func(h dockerHost) {
		in := h.boxProject("cache", "volumes: ['rows:/rows']")
		h.asRoot(in + "echo 'volumes: {rows: {}}' >>compose.yaml; docker compose up -d; docker compose exec -T web touch /rows/old")
		h.asRoot(in + moveCommand + " --accept no-updates")
		h.expectAs("root", 2, in+"docker compose down -v", "exist twice")
		h.asRoot(in + "rm -r " + dockerDataRoot + `/volumes/cache_rows/_data.before-colloid
			docker compose down -v; docker compose up -d; docker compose exec -T web test ! -e /rows/old`)
	})
}
