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

	write("html/index.html", "welcome")
	write("webroot/.gitkeep", "")
	write("compose.yaml", `{name: shop, services: {
		web: {image: a, volumes: ["./webroot:/acme:ro", "./html:/html:ro", "./html/empty:/below:ro", "./data:/data"]},
		many: {image: a, scale: 2, volumes: ["./shared:/shared:ro"]}}}`)
	for _, name := range []string{"webroot/.well-known", "html/empty", "data", "shared"} {
		if err := os.MkdirAll(filepath.Join(top, name), 0o755); err != nil {
			t.Fatal(err)
		}
	}

	moved := open()
	var empty []string
	for _, w := range moved.Webroots(func(string, string) bool { return false }) {
		empty = append(empty, w.Source)
	}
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

func TestWebrootsAreFoundAndStayVolumes(t *testing.T) {
	top, host := t.TempDir(), t.TempDir()
	for path, text := range map[string]string{
		top + "/site/index.html": "welcome", top + "/named/index.html": "welcome", top + "/conf/site.conf": "listen 80;",
		top + "/site/.well-known/acme-challenge/old": "token", host + "/certbot/.well-known/acme-challenge/old": "token",
		top + "/compose.yaml": `{name: shop, services: {web: {image: a, volumes: [
			"./site:/site:ro", "./named:/named:ro", "./conf:/conf:ro", "` + host + `/certbot:/acme:ro"]}}}`,
	} {
		os.MkdirAll(filepath.Dir(path), 0o755)
		os.WriteFile(path, []byte(text), 0o644)
	}
	open := func() *Project {
		p, err := Open(Options{Files: []string{filepath.Join(top, "compose.yaml")}})
		if err != nil {
			t.Fatal(err)
		}
		return p
	}

	moved := open()
	got := moved.Webroots(func(_, target string) bool { return target == "/named" })
	want := []Webroot{{top + "/site", "./site", true, ""}, {top + "/named", "./named", true, ""}, {host + "/certbot", host + "/certbot", false, ""}}
	if !slices.Equal(got, want) {
		t.Fatalf("got %+v, want %+v", got, want)
	}

	moved.MakeLive([]string{host + "/certbot"})
	blocks, text, err := moved.Convert(nil)
	if err != nil || !strings.Contains(text, " /acme import="+host+"/certbot") {
		t.Fatalf("got the error %v, and\n%s", err, text)
	}

	later := open()
	later.KeepDeployedLive(map[string]*workload.Spec{blocks[0].Name: blocks[0].Spec})
	if _, again, err := later.Convert(nil); err != nil || again != text {
		t.Errorf("a later deploy gets the error %v, and\n%s", err, again)
	}
}
