package dockerd

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
)

func TestEngineRunsAContainer(t *testing.T) {
	testenv.Suite(t, "test-docker")
	e := Start(t)

	archive := filepath.Join(t.TempDir(), "root.tar")
	check(t, exec.Command("tar", "-C", "/bin", "-cf", archive, "busybox").Run())
	e.Run(t, "import", archive, "box")
	e.Run(t, "compose", "version")

	routes := e.Run(t, "run", "--rm", "--publish", "80:80", "box", "/busybox", "ip", "route")
	if !strings.Contains(routes, "default via 172.") {
		t.Errorf("the container has the routes %q", routes)
	}
}
