package e2e

import (
	"fmt"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"colloid.net/internal/testenv"
	"colloid.net/test/dockerd"
	"colloid.net/test/e2e/debimage"
)

// The services start and stop at once, so that all of the measured time is the orchestrator's.
const timedProject = `name: shop
x-box: &box {image: localhost/box:1, command: sh -c "trap exit TERM; httpd -f & wait", expose: [80], restart: always}
services:
  db: {<<: *box, volumes: ["data:/data"]}
  cache: {<<: *box, depends_on: [db]}
  app: {<<: *box, depends_on: [cache]}
  proxy: {<<: *box, depends_on: [app], ports: ["8080:80"]}
volumes: {data: {}}
`

// TestCommandTimesBesideDocker prints how long the everyday commands take on the server itself, in turns with Docker Compose.
func TestCommandTimesBesideDocker(t *testing.T) {
	testenv.Suite(t, "test-docker")
	engine := dockerd.Start(t)
	f := startHosts(t, 1)

	f.write("compose.yaml", timedProject)
	f.check(tarball.WriteToFile(f.path("box.tar"), name.MustParseReference("localhost/box:1"), debimage.Image(t, v1.Config{})))
	f.shell("tar -chf - v1 box.tar compose.yaml | ssh root@host1 tar -xf -")
	f.on(f.host(1), "sh v1/install.sh v1; colloid init localhost; colloid images load box.tar; colloid up --wait")
	engine.Run(t, "load", "--input", f.path("box.tar"))
	engine.Run(t, "compose", "-f", f.path("compose.yaml"), "up", "--wait")

	seconds := func(output string) float64 {
		value, err := strconv.ParseFloat(strings.TrimSpace(output), 64)
		f.check(err)
		return value
	}

	const rounds = 3
	for _, line := range []string{"ps", "exec -T db true", "up -d", "restart app", "restart", "down; $c up -d"} {
		script := fmt.Sprintf("TIMEFORMAT=%%R bash -ec 'time { $c %s; } >/dev/null 2>&1' 2>&1", line)

		var ours, theirs []float64
		for range rounds {
			ours = append(ours, seconds(f.on(f.host(1), "c=colloid "+script)))

			docker := exec.CommandContext(t.Context(), "sh", "-c", "c='"+engine.Bin+"/docker compose' "+script)
			docker.Dir = f.home
			output, err := docker.Output()
			f.check(err)
			theirs = append(theirs, seconds(string(output)))
		}

		slices.Sort(ours)
		slices.Sort(theirs)
		t.Logf("%-16s Colloid %.2f s, Docker %.2f s; the medians differ by %+.2f s", line, ours, theirs, ours[rounds/2]-theirs[rounds/2])
	}
}
