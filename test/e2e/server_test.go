package e2e

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// A whole server moves with one command, and then outlives Docker and its first host.
func TestServerMoves(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	needDockerHostWith(t, serverStore)
	t.Parallel()
	s := startServer(t, 3)

	s.step("the plan", func() {
		t.Log(s.expectAs("admin", 2, "cd /srv/shop; colloid up --from-docker=shop --accept no-backup", "/srv/blog/compose.yaml", "shop.service",
			"notes-web-1 has Docker's socket", "--from-docker=shop,"))
	})

	s.step("the move, whose session is lost", s.moveAndHangUp)
	s.step("the host's jobs", s.checkJobs)

	for _, command := range []string{"restart docker", "stop docker.socket docker"} {
		s.step(command, func() {
			s.asRoot("systemctl " + command)
			s.customers[0].awaitSites()
			s.asRoot("systemctl start docker shop proxy")
			s.checkSites()
		})
	}

	s.step("a scheduled job", s.replaceCronLine)
	s.step("a second host and a witness", s.addHostAndWitness)

	s.step("a reboot", func() {
		s.check(s.ShutDown(t.Context()))
		s.customers[1].awaitSites()
		s.check(s.PowerOn(t.Context()))
		s.checkSites()
		s.bringBack()
	})

	s.step("a power cut", func() {
		s.check(s.PowerOff())
		s.customers[1].awaitSites()
		s.awaitScheduledRun()
		s.check(s.PowerOn(t.Context()))
		s.checkSites()
		s.bringBack()
	})

	s.step("the host's jobs", s.checkJobs)
	s.checkSites()
}

// moveAndHangUp makes the move in a terminal that is closed once Colloid has the projects.
func (s *server) moveAndHangUp() {
	s.asRoot("echo before-commit >/run/trap")
	session, _ := s.background("exec ssh -tt admin@host1 'cd /srv/proxy; mkfifo ~/pipe; tee ~/said <~/pipe & echo $! >~/reader; echo $$ | tee ~/pid\n" +
		"exec colloid up" + serverFlags + " >~/pipe 2>&1' </dev/null")
	s.awaitMove(`grep -qs ": release 1" /home/admin/said || { test -s /home/admin/pid && ! kill -0 $(cat /home/admin/pid); }`)
	s.asRoot("cat /home/admin/said", ": release 1")
	s.check(session.Process.Kill())
	s.asRoot("kill -KILL $(cat /home/admin/reader) || true")

	s.awaitMove("test -e /run/trapped || ! kill -0 $(cat /home/admin/pid)")
	s.asRoot("kill -HUP $(cat /home/admin/pid); rm /run/trap")
	s.awaitMove("! kill -0 $(cat /home/admin/pid)")

	s.checkSites()
	s.checkMoved()
	_, gap := s.customers[0].orders()
	s.t.Logf("no site confirmed an order for %.1f s", gap.Seconds())

	if status := s.asAdmin("colloid status || true"); strings.Contains(status, "unfinished") || strings.Contains(status, "TIED") {
		s.t.Errorf("the status after the move is\n%s", status)
	}
}

// checkJobs waits until cron has saved current data, and has logrotate rotate the proxy's log.
func (s *server) checkJobs() {
	mark := strings.TrimSpace(s.asRoot("date +mark-%s"))
	s.asRoot(fmt.Sprintf(`docker exec shop-db-1 psql -c "INSERT INTO orders VALUES ('%s')"; docker exec shop-web-1 touch /files/%[1]s`, mark))

	s.asRoot(byCron("/usr/sbin/logrotate --force /etc/logrotate.d/proxy") + "; grep -q order /srv/proxy/logs/access.log.1")
	s.awaitOn(s.Host, "grep -q order /srv/proxy/logs/access.log")
	s.awaitOn(s.Host, "sleep 1; zcat /var/backups/shop.sql.gz | grep "+mark+"; tar -tf /var/backups/files.tar.gz | grep "+mark)
}

// replaceCronLine follows the guide, except that the job runs each minute.
func (s *server) replaceCronLine() {
	job := strings.TrimPrefix(documentedBlock(s.t, moveGuide, "services:\n  nightly:"), "services:\n")
	s.writeFile("job", strings.NewReplacer("30 2 * * *", "* * * * *", "postgres:17", "postgres:15").Replace(job))
	s.asAdmin("cd /srv/shop; cat ~/job >>compose.yaml; colloid up -d; sudo crontab -l | grep -v nightly | sudo crontab -", "shop-nightly created")
}

// awaitScheduledRun asks the second host.
func (s *server) awaitScheduledRun() {
	count := func(ctx context.Context) (int, error) {
		text, err := s.host(2).Run(ctx, "sleep 1; curl -sf "+s.host(2).Address.String()+"/cgi-bin/order?runs")
		if err != nil {
			return 0, err
		}
		return strconv.Atoi(strings.TrimSpace(text))
	}

	before, err := count(s.t.Context())
	s.check(err)

	// A run that the first host had taken waits for failover_after, which is two minutes.
	s.check(cluster.WaitFor(s.t.Context(), 3*waitTimeout, "the scheduled job to run", func(ctx context.Context) error {
		now, err := count(ctx)
		if err == nil && now <= before {
			return fmt.Errorf("it still has %d runs", now)
		}
		return err
	}))
}

func (s *server) addHostAndWitness() {
	second, third := s.host(2), s.host(3)
	key := s.asAdmin("mkdir -p .ssh; ssh-keygen -qt ed25519 -N '' -f .ssh/id_ed25519; echo StrictHostKeyChecking no >.ssh/config; cat .ssh/id_ed25519.pub")
	s.on(second, "echo '"+strings.TrimSpace(key)+"' >>.ssh/authorized_keys")
	if said := s.asAdmin("colloid cells add --packages /opt/v1 root@" + second.Address.String()); strings.Contains(said, "TIED") {
		s.t.Errorf("a service has no failover:\n%s", said)
	}

	s.check(third.InstallWitness(s.t.Context(), "v1"))
	token := strings.TrimSpace(s.on(third, "cat /var/lib/colloid-witness/token"))
	s.asAdmin(fmt.Sprintf("echo %s | colloid cluster witness set https://%s", token, third.Address))

	s.customers = append(s.customers, startCustomer(dockerHost{s.hostsFixture, second, s.store}))
	s.checkSites()
}

// bringBack does at once what Colloid would do ten minutes after the first host's return.
func (s *server) bringBack() {
	s.wait("the live directories to return", func(ctx context.Context) error {
		s.asAdmin("colloid cluster rebalance || true")
		_, err := s.Run(ctx, "timeout 10 sh -c 'until ls /srv/shop/files/orders /srv/proxy/logs/access.log; do sleep 0.5; done'")
		return err
	})

	s.awaitOn(s.Host, "sleep 1; colloid status")
	s.checkSites()
}

// releaseOne lets a paused move and meshd take turns, until the first workload has been released. It leaves the move stopped.
const releaseOne = `move=$(cat /home/admin/pid) meshd=$(pgrep -x meshd)
held() { colloid status -o json | grep -c '"from_docker": true'; }
all=$(held)
kill -STOP $move; rm /run/trap
until grep -q released /etc/colloid/move.json && [ "$(held)" -lt $all ]; do
	kill -STOP $meshd; kill -CONT $move; sleep 0.03
	kill -STOP $move; kill -CONT $meshd; sleep 0.03
done
echo "$(held) of $all are held"; test "$(held)" -ge $((all - 2))`

// No confirmed order is lost, whichever step of a server's move fails.
func TestServerMoveSurvivesAFaultAtEachStep(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	needDockerHostWith(t, serverStore)
	t.Parallel()
	s := startServer(t, 1)

	const pid = "$(cat /home/admin/pid)"
	isBackInDocker := func() {
		t.Helper()
		s.checkSites()
		s.asRoot("docker.distrib inspect -f '{{.HostConfig.RestartPolicy.Name}}' "+serverContainers+" | xargs; ! colloid moved ls | grep /srv",
			"always always always unless-stopped unless-stopped unless-stopped always")
	}

	// Each attempt begins in another project's directory.
	for _, fault := range [][3]string{{"shop", "before-stop", "INT"}, {"blog", "update", "TERM"}, {"proxy", "events", "INT"}} {
		s.step(fault[2]+" at "+fault[1], func() {
			s.pauseMove(fault[0], fault[1])
			s.resumeMove("kill -"+fault[2]+" "+pid, "Docker has them as before")
			isBackInDocker()
		})
	}

	s.step("abandon after a kill", func() {
		s.pauseMove("chat", "events")
		s.resumeMove("kill -KILL " + pid)
		s.asAdmin("colloid moved abandon blog; ! colloid volumes | grep -e -0", "proxy is left to Docker", "shop is left to Docker")
		isBackInDocker()
	})

	// At each boot, Docker and the units may start containers, which accept more orders.
	for _, step := range []string{"before-stop", "before-update", "update", "events"} {
		s.step("power cut at "+step, func() {
			s.pauseMove("shop", step)
			s.cutPower()
			s.asRoot("docker.distrib start " + serverContainers)
			s.customers[0].awaitSites()
		})
	}

	s.step("power cut between two projects' releases", func() {
		s.pauseMove("shop", "events")
		t.Log(s.asRoot(releaseOne))
		s.cutPower()
		s.expectAs("admin", 1, "colloid moved abandon proxy", "already started")
	})

	// From here on, only Colloid has the new orders. The proxy's project is still held, and its command must not copy.
	for _, step := range []string{"before-commit", "rm", "create"} {
		s.step("power cut at "+step, func() {
			s.pauseMove("proxy", step)
			s.asRoot("! grep -i 'stopping Docker' /home/admin/said")
			s.customers[0].awaitSites()
			s.cutPower()
			s.checkSites()
			s.expectAs("admin", 1, "colloid moved abandon chat", "already started")
		})
	}

	s.awaitText("sleep 1; colloid status || true", "from Docker is unfinished")
	t.Log(s.asAdmin("cd /srv/proxy; colloid up -d", "shop has moved from Docker", "proxy has moved from Docker"))
	s.checkSites()
	s.checkMoved()
	s.awaitOn(s.Host, "! colloid status | grep unfinished")
}

const traefikProject = `networks: {web: {external: true}}
services:
  traefik:
    image: box:1
    restart: always
    command: /traefik --providers.docker.exposedbydefault=false --entrypoints.web.address=:80 --entrypoints.websecure.address=:443
    ports: ["80:80", "443:443"]
    networks: [web]
    volumes: ["/opt/traefik:/traefik:ro", "/lib:/lib:ro", "/lib64:/lib64:ro", "/var/run/docker.sock:/var/run/docker.sock:ro"]
`

const behindTraefik = `networks: {web: {external: true}}
volumes: {pages: {}}
services:
  web:
    <<: {` + boxService + `}
    restart: always
    networks: [web]
    volumes: [pages:/www]
    labels:
      - traefik.enable=true
      - traefik.http.routers.SITE.rule=Host(` + "`SITE.lan`" + `)
      - traefik.http.routers.SITE.entrypoints=websecure
      - traefik.http.routers.SITE.tls=true
      - traefik.http.services.SITE.loadbalancer.server.port=80
`

// Two projects behind Traefik's labels move together. Traefik serves them again after a failure, and the edge after the move.
func TestEdgeTakesOverFromTraefik(t *testing.T) {
	testenv.Full(t)
	traefik := debimage.Installed(t, "conda/traefik/bin/traefik")
	needDockerHostWith(t, containerdStore) // Traefik needs a newer engine than Debian 12 has
	t.Parallel()

	h := startDockerHostWith(t, containerdStore)
	h.loadImage("box:1", debimage.Image(t, v1.Config{WorkingDir: "/www"}))
	h.shell("ssh root@host1 'install /dev/stdin /opt/traefik' <" + traefik) // it needs the host's loader
	h.writeFile("traefik/compose.yaml", traefikProject)
	h.asAdmin("cd traefik; sudo docker network create web; sudo docker compose up -d")
	for _, site := range []string{"shop", "blog"} {
		h.writeFile(site+"/compose.yaml", strings.ReplaceAll(behindTraefik, "SITE", site))
		h.asAdmin(fmt.Sprintf("cd %s; sudo docker compose up -d; sudo docker compose exec -T web sh -c 'echo this is %[1]s >/www/index.html'", site))
	}

	const visit = "for site in shop blog; do curl -fskv --resolve $site.lan:443:127.0.0.1 https://$site.lan 2>&1 | grep -e issuer -e '^this is'; done | xargs"
	servedByTraefik := func() {
		h.awaitText("docker logs --tail 5 traefik-traefik-1 2>&1; "+visit, "TRAEFIK DEFAULT CERT this is blog")
	}
	servedByTraefik()
	h.initCluster()

	const move = "cd shop; colloid up --from-docker=shop,blog --accept no-backup"
	t.Log(h.expectAs("admin", 2, move, "traefik cannot move", "--accept stop=traefik", "web would have no URL"))
	h.expectAs("admin", 2, move+" --accept stop-traefik", "web would have no URL")
	h.asAdmin("for site in shop blog; do echo 'x-colloid: {traefik: {websecure: public}}' >>$site/compose.yaml; done")
	h.expectAs("admin", 2, move+" --force --yes", "--accept stop=traefik")

	h.trapDocker()
	h.asRoot("echo events >/run/trap")
	h.asAdmin("(set +e; sh -c 'echo $$ >~/pid; " + strings.Replace(move, "colloid", "exec colloid", 1) + " --accept stop-traefik'; echo $? >~/status) >~/said 2>&1 &")
	h.awaitOn(h.Host, "test -e /run/trapped -o -e /home/admin/status")
	h.resumeMove("kill $(cat /home/admin/pid) || cat /home/admin/said", "Docker has them as before")
	servedByTraefik()

	t.Log(h.asAdmin(move+" --accept stop-traefik", "turn on the edge", "https://shop.lan", "https://blog.lan"))
	h.check(h.Reboot(t.Context()))
	h.awaitText(visit, "this is blog")
	if said := h.asRoot(visit+"; /usr/lib/real/docker ps", "this is shop"); strings.Contains(strings.ToLower(said), "traefik") {
		t.Errorf("Traefik still runs:\n%s", said)
	}
}
