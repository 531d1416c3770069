package commandtest

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/test/clitest"
)

// bootingHost has a project's file, which a unit deploys at each boot.
type bootingHost struct {
	*clitest.Cluster
	t         *testing.T
	file      string
	variables map[string]string
}

func newBootingHost(t *testing.T) bootingHost {
	h := bootingHost{clitest.New(t), t, filepath.Join(t.TempDir(), "compose.yaml"), map[string]string{"HOME": t.TempDir()}}
	h.Status, h.Runnerd.Volumes = nil, nil
	h.write("first", time.Now().Add(-time.Hour))
	h.expect(time.Time{}, "up -d", exit.OK, "shop-web created")
	return h
}

func (h bootingHost) write(version string, at time.Time) {
	text := "name: shop\nservices: {web: {image: registry.test/web:1, hostname: " + version + "}}"
	if err := os.WriteFile(h.file, []byte(text), 0o644); err != nil {
		h.t.Fatal(err)
	}
	if err := os.Chtimes(h.file, at, at); err != nil {
		h.t.Fatal(err)
	}
}

func (h bootingHost) expect(automaticUntil time.Time, line string, status int, text string) {
	h.t.Helper()
	var said strings.Builder
	streams := client.Environment{Input: strings.NewReader(""), Output: &said, Errors: &said, AutomaticUntil: automaticUntil}
	if got := h.Main(streams, h.variables, append([]string{"-f", h.file}, strings.Fields(line)...)...); got != status || !strings.Contains(said.String(), text) {
		h.t.Fatalf("%s exits with %d, want %d and %q:\n%s", line, got, status, text, &said)
	}
}

func (h bootingHost) byHand(line string) {
	h.t.Helper()
	h.expect(time.Time{}, line, exit.OK, "")
}

func (h bootingHost) atBoot(line string, status int, text string) {
	h.t.Helper()
	h.expect(time.Now().Add(time.Minute), line, status, text)
}

func TestAnAutomaticUpDeploysOnlyNewerFiles(t *testing.T) {
	h := newBootingHost(t)
	h.write("laptop", time.Now())
	h.byHand("up -d")

	h.write("first", time.Now().Add(-time.Hour))
	h.atBoot("up -d --force-recreate --build", exit.OK, "shop-web unchanged")
	h.byHand("down")
	h.atBoot("up -d", exit.OK, "shop-web starting")
	h.write("future", time.Now().Add(time.Hour))
	h.atBoot("up -d", exit.OK, "keeps its release")

	h.write("edited", time.Now())
	h.atBoot("up -d", exit.OK, "shop-web updated")

	// A file that cannot be deployed must not leave the site down.
	h.byHand("stop")
	h.write("edited, privileged: true", time.Now())
	h.atBoot("up -d", exit.Usage, "shop-web starting")
}

func TestAnAutomaticUpDeploysOnlyNewerImages(t *testing.T) {
	h := newBootingHost(t)
	moveTag := func(to string) { h.Locked(func() { h.Runnerd.Generation = to }) }

	h.atBoot("up -d --pull always", exit.OK, "shop-web unchanged")
	moveTag("second")
	h.byHand("pull")
	h.atBoot("up -d", exit.OK, "shop-web updated")

	h.RunWith("", h.variables, "rollback", "shop", "1", "--yes").ExpectError(t, exit.OK)
	h.byHand("pull")
	h.atBoot("up -d", exit.OK, "keeps its release")
	h.atBoot("up -d --pull always", exit.OK, "keeps its release")

	// A new image must not bring an old file with it.
	moveTag("third")
	h.write("stale", time.Now().Add(-time.Hour))
	h.atBoot("up -d --pull always", exit.OK, "keeps its release")
	h.write("first", time.Now().Add(-time.Hour))
	h.atBoot("up -d --pull always", exit.OK, "shop-web updated")
}
