package e2e

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/cluster"
	"colloid.net/test/dockerd"
)

// Not parallel, because it changes PATH.
func TestImagePushedFromDockerGetsItsRegistrysUpdates(t *testing.T) {
	testenv.Suite(t, "test-docker")
	dockerd.Needs(t)

	// Docker accepts any certificate on loopback.
	var registry *imagetest.Registry
	authority := filepath.Join(t.TempDir(), "ca.pem")
	startRegistry := func(c *cluster.Cluster) error {
		dial := func(_ context.Context, network, address string) (conn net.Conn, err error) {
			err = c.InCell(0, func() error { conn, err = net.Dial(network, address); return err })
			return conn, err
		}

		var listener net.Listener
		err := c.InCell(0, func() (err error) { listener, err = net.Listen("tcp", "127.0.0.1:0"); return err })
		if err != nil {
			return err
		}

		registry = imagetest.NewRegistryOn(t, listener, dial)
		return os.WriteFile(authority, registry.CA, 0o644)
	}
	c := startContainerCells(t, 1, func(string, int) string {
		return fmt.Sprintf("registry %s { private true; ca %s }\n", registry.Host, authority)
	}, startRegistry)
	c.registry = registry

	cell := c.Cells[0]
	docker := dockerd.StartIn(t, cell.Do)
	t.Setenv("PATH", docker.Bin+":"+os.Getenv("PATH"))

	// The tag has moved since Docker pulled it, and a stranger has published the name of a local image.
	c.push("web:latest", "one", nil)
	docker.Run(t, "pull", c.in("web"))
	docker.Run(t, "tag", c.in("web"), c.in("own"))
	c.push("web:latest", "two", nil)
	c.push("own:latest", "stranger", nil)

	file := filepath.Join(t.TempDir(), "compose.yaml")
	text := fmt.Sprintf("{name: shop, services: {web: {image: '%s', init: true}, own: {image: '%s', init: true}}}", c.in("web"), c.in("own"))
	c.check(os.WriteFile(file, []byte(text), 0o600))
	expectPage := func(service, want string) {
		t.Helper()
		if got := c.run(cell, 0, "-f", file, "run", "--rm", "-T", service, "cat", "/www/index.html"); strings.TrimSpace(got) != want {
			t.Errorf("%s has the image %q, want %s", service, got, want)
		}
	}

	c.run(cell, 0, "images", "push", c.in("web"), c.in("own"))
	c.run(cell, 0, "-f", file, "up", "-d")
	expectPage("web", "one")

	c.fails(cell, 0, "warning: shop-own keeps", "-f", file, "pull")
	c.run(cell, 0, "-f", file, "up", "-d")
	expectPage("web", "two")
	expectPage("own", "one")

	c.run(cell, 0, "images", "pull", c.in("own"))
	c.run(cell, 0, "-f", file, "up", "-d", "--pull", "always")
	expectPage("own", "stranger")
}
