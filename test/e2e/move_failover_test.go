package e2e

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/cluster"
)

// growingProject has an image that Docker has pulled, and one that only Docker has.
const growingProject = `x-service: &service {command: sleep 100000, stop_signal: SIGKILL, restart: always}
services:
  pulled: {<<: *service, image: %s/db:1, volumes: [pulled:/data]}
  built: {<<: *service, image: localhost/app:1, volumes: [built:/data]}
volumes: {pulled: {}, built: {}}
`

// growingServer is a moved server on its way to a second host and a witness.
type growingServer struct {
	dockerHost
	second *cluster.Host
}

// A host is lost after each step. Each service runs wherever a command has promised failover, and otherwise after the alarm's command.
func TestHostIsLostAtEachStepTowardsFailover(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	needDockerHost(t)
	t.Parallel()
	s := startGrowingServer(t)
	witness := s.host(3)

	s.step("after the move", func() {
		s.cutPower()
		s.awaitServices(s.Host, "pulled", "built")
	})

	// On a slow link, the volumes can arrive long before the images.
	s.step("while cells add waits for the images", func() {
		s.asAdmin("colloid cluster policy add --yes runnerd 'share_images none'")
		said := s.expectAs("admin", 1, "colloid cells add --packages /opt/v1 root@"+s.second.Address.String(), "may have no failover")
		if strings.Contains(said, "DATA") {
			t.Errorf("the command describes a failover:\n%s", said)
		}
		s.asAdmin("colloid status || true", "shop-built has no failover")

		s.shell("ssh admin@host1 tar -c .config/colloid .ssh/id_ed25519 .ssh/config | ssh root@host2 tar -x --no-same-owner")
		s.lose(s.Host, func() {
			s.followAlarms()
			s.awaitServices(s.second, "pulled")
		})
	})

	s.step("while witness set waits for the images", func() {
		s.check(witness.InstallWitness(t.Context(), "v1"))
		if said := s.expectAs("admin", 1, s.setWitness(witness), "may have no failover"); strings.Contains(said, "is automatic") {
			t.Errorf("the command promises a failover:\n%s", said)
		}
		s.lose(s.Host, func() { s.awaitServices(s.second, "pulled") })
	})

	s.step("after witness set", func() {
		s.asAdmin("colloid cluster policy rm --yes runnerd share_images")
		s.on(s.second, "systemctl restart colloid-runnerd") // after many failures, its next attempt is minutes away
		if said := s.asAdmin(s.setWitness(witness), "is automatic"); strings.Contains(said, "TIED") {
			t.Errorf("a service has no failover:\n%s", said)
		}

		s.lose(s.Host, func() { s.awaitServices(s.second, "pulled", "built") })
		s.lose(s.second, func() { s.awaitServices(s.Host, "pulled", "built") })
	})
}

func startGrowingServer(t *testing.T) growingServer {
	h := startDockerHostAmong(t, classicStore, 3)
	s := growingServer{h, h.host(2)}
	for _, other := range h.hosts.Except(h.Host) {
		h.on(other, "systemctl disable --now docker.socket docker containerd")
	}

	image := func(version string) v1.Image {
		return imagetest.Busybox(t, runtime.GOARCH, v1.Config{}, imagetest.File{Name: "version", Content: version})
	}
	registry, allow := h.startRegistry()
	registry.Push(t, "db:1", image("db"))
	h.loadImage("localhost/app:1", image("app"))
	h.shell("ssh root@host1 cat /etc/ssl/certs/registry.pem | ssh root@host2 install -D -m 644 /dev/stdin /etc/ssl/certs/registry.pem")

	h.writeFile("shop/compose.yaml", fmt.Sprintf(growingProject, registry.Host))
	h.asRoot("cd ~admin/shop; docker compose up -d --quiet-pull; for s in pulled built; do docker compose exec -T $s sh -c 'echo kept >/data/row' </dev/null; done")
	h.initCluster()
	h.asAdmin(allow+"; cd shop; colloid up --from-docker=shop --accept no-backup", "shop has moved from Docker")

	key := h.asAdmin("mkdir -p .ssh; ssh-keygen -qt ed25519 -N '' -f .ssh/id_ed25519; echo StrictHostKeyChecking no >.ssh/config; sync -f .; cat .ssh/id_ed25519.pub")
	h.on(s.second, "echo '"+strings.TrimSpace(key)+"' >>.ssh/authorized_keys")
	return s
}

func (s growingServer) setWitness(witness *cluster.Host) string {
	token := strings.TrimSpace(s.on(witness, "cat /var/lib/colloid-witness/token"))
	return fmt.Sprintf("echo %s | colloid cluster witness set https://%s", token, witness.Address)
}

// lose cuts a host's power for the time of a check, and then waits until each volume has both copies again.
func (s growingServer) lose(h *cluster.Host, check func()) {
	s.on(h, "sync -f /") // the test's own files
	s.check(h.PowerOff())
	check()
	s.check(h.PowerOn(s.t.Context()))
	s.awaitOn(s.second, `sleep 1; status=$(colloid --context local status 2>&1 || true)
		echo "$status" | grep '2 of 2 alive' && test -z "$(echo "$status" | grep -E 'volume-(degraded|unavailable)|One copy')"`)
}

// awaitServices waits until a host runs some services, with the data from before the move.
func (s growingServer) awaitServices(h *cluster.Host, names ...string) {
	for _, name := range names {
		s.awaitOn(h, "sleep 1; for p in $(pgrep -fx 'sleep 100000'); do cat /proc/$p/root/version /proc/$p/root/data/row; done | grep -x "+
			map[string]string{"pulled": "db", "built": "app"}[name]+"kept")
	}
}

// followAlarms runs, on the second host, the command that the alarms print for the volumes.
func (s growingServer) followAlarms() {
	const status = "colloid --context local status 2>&1 || true"
	const advice = "volumes promote --from host1"
	s.awaitOn(s.second, "sleep 1; ("+status+") | grep '"+advice+"'")
	s.on(s.second, adviceIn(s.t, s.on(s.second, status), advice)+" --yes")
}
