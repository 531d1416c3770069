package e2e

import (
	"regexp"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/test/e2e/debimage"
)

const unitShop = `services:
  db: {` + boxService + `, container_name: shop_db}
  web:
    image: box:1
    stop_signal: SIGKILL
    command: sh -c 'echo host-file >/tmp/index.html; exec httpd -f -h /tmp'
    ports: ["80:80"]
    depends_on: [db]
    networks: [default, front]
    deploy: {update_config: {monitor: 1s}}
networks: {front: {external: true}}
`

// composeTemplate is the unit that many guides give for any project.
const composeTemplate = `[Unit]
Requires=docker.service
PartOf=docker.service
After=docker.service

[Service]
WorkingDirectory=/srv/%i
Restart=always
ExecStartPre=/usr/bin/docker compose down
ExecStart=/usr/bin/docker compose up --abort-on-container-exit
ExecStop=/usr/bin/docker compose down

[Install]
WantedBy=multi-user.target
`

// oddUnit has the calls that would go wrong after a move, and one whose failure does not matter.
const oddUnit = `[Service]
Type=oneshot
ExecStartPre=-docker compose -f /srv/shop/compose.yaml pull --policy always
ExecStartPre=docker compose --project-directory /srv/shop push
ExecStart=/bin/sh -c "cd /srv/shop && /usr/libexec/docker/cli-plugins/docker-compose up -d"
ExecStop=docker compose -p shop exec -d web sync
ExecStopPost=sudo docker compose -p shop down

[Install]
WantedBy=multi-user.target
`

// linkedServer is a Docker host on which root works, beside a second host.
type linkedServer struct{ dockerHost }

const shopUnit = "docker-compose@shop.service"

func (h linkedServer) install(path, content string) {
	h.t.Helper()
	h.writeFile("upload", content)
	h.asRoot("install -D -m 644 ~admin/upload " + path)
}

func (h linkedServer) awaitPage(text string) {
	h.t.Helper()
	h.awaitText("curl -sm 5 "+h.host(2).Address.String(), text)
}

func TestUnitsAndCronJobsOutliveAMove(t *testing.T) {
	testenv.Full(t)
	needDockerHost(t)
	t.Parallel()
	h := linkedServer{startDockerHostAmong(t, classicStore, 2)}
	h.loadImage("box:1", debimage.Image(t, v1.Config{WorkingDir: "/www"}))
	h.install("/srv/shop/compose.yaml", unitShop)
	h.install("/srv/sensor/compose.yaml", `services: {probe: {image: "box:1", stop_signal: SIGKILL, command: httpd -f -p 8099, network_mode: host}}`)
	h.install("/etc/systemd/system/docker-compose@.service", composeTemplate)
	h.asRoot("docker network create front; systemctl enable --now " + shopUnit + "; cd /srv/sensor; docker compose up -d")
	h.awaitText("curl -sm 5 127.0.0.1", "host-file")
	h.asRoot("colloid init localhost")

	h.step("a unit in the foreground", h.moveShop)
	h.step("projects that come later", h.startOtherProjects)
	h.step("root's own keys leave the host", h.takeKeysAway)
	h.step("an operator stops the unit", h.stopUnitByHand)
	h.step("Docker and the host restart", h.restartBeneathUnit)
}

func (h linkedServer) moveShop() {
	const move = "cd /srv/shop; colloid up --from-docker=shop"
	said := h.expectAs("root", 2, move, "the unit "+shopUnit+" runs `docker compose up` in the foreground")
	h.t.Log(said)

	lines := regexp.MustCompile(`(?s)\[Service\].*up -d\n`).FindString(said)
	h.install("/etc/systemd/system/"+shopUnit+".d/override.conf", lines)
	h.expectAs("root", 2, "systemctl daemon-reload; "+move, "systemctl restart "+shopUnit)

	h.asRoot("systemctl restart " + shopUnit)
	h.install("/etc/systemd/system/odd.service", oddUnit)
	said = h.expectAs("root", 2, "systemctl enable odd; "+move, "through sudo", "calls /usr/libexec/docker", "shop push", "exec -d")
	h.t.Log(said)
	if strings.Contains(said, "--policy") {
		h.t.Error("a command that may fail refuses the move")
	}

	h.asRoot("systemctl disable odd")
	h.t.Log(h.asRoot(move, shopUnit+": down, up", "link /usr/bin/docker", "shop has moved from Docker"))
	h.asRoot("cd /srv/sensor; colloid up --from-docker=sensor", "can only run commands")

	// A locked disk leaves the directory empty.
	h.asRoot("unshare -m sh -c 'mount -t tmpfs locked /etc/colloid; colloid moved ls'", "shop_db")
	h.asAdmin("! cat /etc/colloid/link/operator.key", "Permission denied")
}

func (h linkedServer) startOtherProjects() {
	h.install("/srv/blog/compose.yaml", "services: {web: {"+boxService+", networks: [front]}}\nnetworks: {front: {external: true}}")
	h.expectAs("root", 2, "cd /srv/blog; docker compose up -d", "joins the network front", "colloid up -d")
	h.asRoot("cd /srv/blog; colloid up -d", "docker commands for blog on this host now go to Colloid")
	h.asRoot(`cd /srv/blog; docker compose up -d; test -z "$(docker.distrib ps -aqf name=blog)"`, "blog-web unchanged")

	// apply lists nothing, so attach has to.
	h.install("/srv/notes/compose.yaml", "services: {web: {"+boxService+", volumes: [./data:/www]}}")
	h.asRoot("cd /srv/notes; mkdir data; echo note >data/a; colloid apply --wait --attach=false; ! colloid moved ls | grep notes")
	h.asRoot("cd /srv/notes; colloid volumes attach", "docker commands for notes on this host now go to Colloid")
	h.asRoot(`cd /srv/notes; docker compose up -d; test -z "$(docker.distrib ps -aqf name=notes)"`, "notes-web unchanged")

	h.asRoot("cd /srv/shop; colloid -p preview up -d db", "docker commands for preview still go to Docker", "shop_db")
	h.asRoot("colloid delete -p preview; ! colloid moved ls | grep preview")
}

func (h linkedServer) takeKeysAway() {
	h.shell("ssh root@host1 'install -D -m 600 /dev/stdin .ssh/id_ed25519; echo StrictHostKeyChecking accept-new >.ssh/config' <id")
	said := h.asRoot("colloid cells add --yes --packages /opt/v1 root@"+h.host(2).Address.String(),
		"delete /root/.config/colloid here", "can run commands in sensor, but cannot stop")
	if strings.Contains(said, "moved update") {
		h.t.Errorf("the link's key lacks a grant:\n%s", said)
	}

	h.asRoot("mkdir laptop; mv .config/colloid laptop; colloid trust show | grep link-host1 | grep -v admin", "proxy")
	h.asRoot(byCron("docker exec shop_db echo dump && docker exec sensor-probe-1 echo reading && docker restart blog-web-1"), "dump", "reading")
	h.expectAs("root", 1, byCron("docker stop sensor-probe-1"), "not authorized")
	h.asRoot(byCron("cd /srv/shop && docker compose down && docker compose up -d"), "shop-web")

	h.asRoot(byCron(`docker stop shop-web-1 shop_db && for name in shop-web-1 shop_db; do docker start $name || exit; done`), "waits for shop-db")
	h.awaitPage("host-file")
}

func (h linkedServer) stopUnitByHand() {
	// Until then, a unit's calls may follow from Docker's start.
	for _, age := range []string{"40", "80", "121"} {
		h.awaitOn(h.Host, `test $(($(date +%s) - $(date +%s -d "$(systemctl show -P ActiveEnterTimestamp docker)"))) -gt `+age)
	}

	h.asRoot("systemctl stop " + shopUnit + `; test -z "$(docker ps -qf name=shop)"; systemctl start ` + shopUnit)
	h.awaitPage("host-file")
}

func (h linkedServer) restartBeneathUnit() {
	h.asRoot(`mkdir laptop/shop; cd laptop/shop; sed s/host-file/laptop-file/ /srv/shop/compose.yaml >compose.yaml
		XDG_CONFIG_HOME=/root/laptop colloid up -d; docker exec shop_db touch /tmp/same-container`)
	isUntouched := func(script string) {
		h.t.Helper()
		h.asRoot(script + "; docker exec shop_db test -e /tmp/same-container")
		h.awaitPage("laptop-file")
	}

	isUntouched("systemctl restart docker; systemctl start " + shopUnit)
	isUntouched("systemctl stop docker.socket docker; ! systemctl is-active " + shopUnit)
	isUntouched("systemctl start " + shopUnit)
	h.t.Log(h.asRoot("journalctl -n 20 -o cat -u "+shopUnit, "this down does nothing", "keeps its release"))

	// No unit from before the move is ordered after Colloid.
	h.asRoot("systemctl stop colloid.target 'colloid-*'; systemctl restart --no-block docker " + shopUnit)
	h.awaitText("journalctl -n 3 -o cat -u "+shopUnit, "waiting for Colloid")
	h.asRoot("systemctl start colloid.target")
	h.awaitText("systemctl is-active "+shopUnit, "active")

	// After this boot, nothing would start a project that the shutdown has stopped.
	h.asRoot("systemctl disable " + shopUnit)
	h.check(h.Reboot(h.t.Context()))
	h.awaitPage("laptop-file")

	h.awaitText("cd /srv/shop; docker compose stop", "shop-db")
	h.asRoot("systemctl enable " + shopUnit)
	h.check(h.Reboot(h.t.Context()))
	h.awaitText("systemctl is-active "+shopUnit, "active")
	h.t.Log(h.asRoot("journalctl -b -o cat -u " + shopUnit))
	h.awaitPage("laptop-file")
}
