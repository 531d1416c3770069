package compose

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"colloid.net/internal/workload"
)

func TestAnEmptyReadOnlyDirectoryBecomesAVolumeAndStaysOne(t *testing.T) {
	top := t.TempDir()
	write := func(name, text string) {
		path := filepath.Join(top, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	open := func() *Project {
		p, err := Open(Options{Files: []string{filepath.Join(top, "compose.yaml")}})
		if err != nil {
			t.Fatal(err)
		}
		return p
	}

	write("html/index.html", "")
	write("compose.yaml", `{name: shop, services: {
		web: {image: a, volumes: ["./webroot:/acme:ro", "./html:/html:ro", "./html/empty:/below:ro", "./data:/data"]},
		many: {image: a, scale: 2, volumes: ["./shared:/shared:ro"]}}}`)
	for _, name := range []string{"webroot/.well-known", "html/empty", "data", "shared"} {
		if err := os.MkdirAll(filepath.Join(top, name), 0o755); err != nil {
			t.Fatal(err)
		}
	}

	moved := open()
	empty := moved.EmptyDirectories()
	if !slices.Equal(empty, []string{filepath.Join(top, "webroot")}) {
		t.Fatalf("the empty directories are %q", empty)
	}

	moved.MakeLive(empty)
	blocks, text, err := moved.Convert(nil)
	if err != nil || !strings.Contains(text, "volume shop-webroot-live /acme from=") {
		t.Fatalf("got the error %v, and\n%s", err, text)
	}

	write("webroot/.well-known/token", "")
	deployed := map[string]*workload.Spec{}
	for _, b := range blocks {
		deployed[b.Name] = b.Spec
	}

	later := open()
	later.KeepDeployedLive(deployed)
	if _, again, err := later.Convert(nil); err != nil || again != text {
		t.Errorf("a later deploy gets the error %v, and\n%s", err, again)
	}
}
