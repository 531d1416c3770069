package e2e

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// bootProjects writes the given number of projects. Each has a web server on a port of its own, and every fifth has a volume.
const bootProjects = `for n in $(seq %d); do
	mkdir -p /srv/boot/p$n; cd /srv/boot/p$n
	test $((n %% 5)) = 0 && mounts=data:/data volumes='data: {}' || mounts= volumes=
	echo "{services: {web: {image: 'localhost/box:1', command: httpd -f -h /etc, stop_signal: SIGKILL, restart: always,
		ports: ['$((9000 + n)):80'], volumes: [$mounts]}}, volumes: {$volumes}}" >compose.yaml
done`

// TestBenchmarkBoot prints the time from a host's power-on until all its projects answer, first under Docker and then under Colloid.
func TestBenchmarkBoot(t *testing.T) {
	testenv.Suite(t, "bench-boot")
	projects, err := strconv.Atoi(os.Getenv("COLLOID_BOOT_PROJECTS"))
	if err != nil {
		projects = 100
	}

	// Docker's default address pools end at about 30 networks.
	store := imageStore{
		release: containerdStore.release, packages: containerdStore.packages,
		settings: `, "default-address-pools": [{"base": "172.28.0.0/14", "size": 24}]`,
	}
	needDockerHostWith(t, store)
	h := startDockerHostWith(t, store)
	h.loadImage("localhost/box:1", debimage.Image(t, v1.Config{}))
	h.asRoot(fmt.Sprintf(bootProjects, projects))

	inEach := func(script string) {
		const batch = 10
		for n := 0; n < projects; n += batch {
			h.asRoot(fmt.Sprintf(`seq %d %d | xargs -P 3 -I {} sh -ec "cd /srv/boot/p{}; %s"`, n+1, min(n+batch, projects), script))
		}
	}

	inEach("docker compose up -d")
	docker := timeBoot(h, projects)

	inEach("docker compose down --volumes")
	h.asRoot(`docker save -o /srv/box.tar localhost/box:1; systemctl disable --now docker.socket docker containerd
		rm -r ` + dockerDataRoot + `; colloid init localhost; colloid images load /srv/box.tar`)
	inEach("colloid up -d")
	h.asRoot("cd /srv/boot/p1; colloid up --wait")
	colloid := timeBoot(h, projects)

	fmt.Printf("BENCH boot_s %.2f\nBENCH docker_boot_s %.2f\nBENCH boot_vs_docker_time_ratio %.2f\n", colloid, docker, colloid/docker)
}

// timeBoot shuts a host down, and returns the seconds until the projects answer again.
func timeBoot(h dockerHost, projects int) float64 {
	ctx := h.t.Context()
	h.check(h.ShutDown(ctx))

	began := time.Now()
	h.check(h.PowerOn(ctx))
	script := fmt.Sprintf("for port in $(seq 9001 %d); do until curl -sfm 5 -o /dev/null %s:$port/hosts; do sleep 0.05; done; done", 9000+projects, h.Address)
	h.check(cluster.WaitFor(ctx, 10*time.Minute, "all projects", func(ctx context.Context) error {
		_, err := h.Run(ctx, script)
		return err
	}))
	return time.Since(began).Seconds()
}
