package live

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/cli/compose"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/filetree"
	"colloid.net/cli/plan"
	"colloid.net/internal/livedir"
	"colloid.net/internal/workload"
)

// candidatesOf returns the candidates of a project whose service app has some keys, and whose directory has some files.
func candidatesOf(t *testing.T, keys, rest string, files map[string]string, sources ...movedlist.Source) []Candidate {
	t.Helper()
	top := filetree.ResolveNew(t.TempDir())
	text := "name: shop\nservices:\n  app: {image: app, x-colloid: {replication: sync}, " + keys + "}\n" + rest
	if err := os.WriteFile(filepath.Join(top, "compose.yaml"), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	for name, content := range files {
		if err := os.WriteFile(filepath.Join(top, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	project, err := compose.Open(compose.Options{Files: []string{filepath.Join(top, "compose.yaml")}})
	if err != nil {
		t.Fatal(err)
	}
	block, ok := project.PartialService("shop-app")
	if !ok {
		t.Fatalf("cannot convert %s", text)
	}
	return Candidates(project, map[string]*workload.Spec{block.Key(): block.Spec}, sources)
}

func expectObstacle(t *testing.T, name string, all []Candidate, want string) {
	t.Helper()
	if len(all) != 1 {
		t.Errorf("%s: the candidates are %v", name, all)
		return
	}
	if got := all[0].Obstacle; (got == nil) != (want == "") || !strings.Contains(fmt.Sprint(got), want) {
		t.Errorf("%s: the obstacle is %v, want %q", name, got, want)
	}
}

func TestWhichPathsCanBeLive(t *testing.T) {
	const needsName = "colloid volumes attach /"
	for path, want := range map[string]string{
		"./data": "", "./.cache": "", "./var/.state": "", "/opt/app/data": "", "/srv/app": "",
		"/var/lib/app": needsName, "/home/anna/.config/app": needsName,
		"./.git": "git", "/home/anna/.ssh": "keys", "/home/anna": "keys", "/etc/app": "host's own programs", "/var/lib/dpkg": "host's own programs",
		"/srv/docker/volumes/db/_data": "docker volume prune",
	} {
		all := candidatesOf(t, fmt.Sprintf(`volumes: ["%s:/data"]`, path), "x-colloid: {replicate: ["+path+"]}", nil)
		expectObstacle(t, path, all, want)

		if len(all) == 1 && want != "" && (named(all, all[0].Path)[0].Obstacle == nil) != (want == needsName) {
			t.Errorf("%s: with its name, the obstacle is %v", path, named(all, all[0].Path)[0].Obstacle)
		}
	}
}

func TestABuildMustIgnoreALiveDirectory(t *testing.T) {
	for ignored, want := range map[string]string{
		"":                                     ".dockerignore:\n    data\n    before-colloid",
		"data":                                 ".dockerignore:\n    before-colloid",
		"data/*\nbefore-colloid":               ".dockerignore:\n    data",
		"data\nbefore-colloid\n!data/seed.sql": ".dockerignore:\n    data",
		"*\n!**/*.go":                          ".dockerignore:\n    data\n    before-colloid",
		"\ufeff/data/\r\nbefore-*\r\n":         "",
		"*\n!src\n!*.go":                       "",
		"!**/*.go\ndata\nbefore-colloid":       "",
	} {
		all := candidatesOf(t, `volumes: ["./data:/data"]`, "  tool: {build: ., profiles: [tools]}", map[string]string{".dockerignore": ignored})
		expectObstacle(t, ignored, all, want)
	}

	files := map[string]string{".dockerignore": "*", "Dockerfile": "", "Dockerfile.dockerignore": "data"}
	expectObstacle(t, "a file of the Dockerfile", candidatesOf(t, `volumes: ["./data:/data"], build: .`, "", files), "Dockerfile.dockerignore:\n    before-colloid")
}

func TestDockersVolumeIsReadOnly(t *testing.T) {
	source := movedlist.Source{Volume: "shop-db", Path: "/var/lib/docker/volumes/shop_db/_data", DockerVolume: "shop_db"}
	all := candidatesOf(t, `volumes: ["db:/db"]`, "volumes: {db: {}}", nil, source)
	if expectObstacle(t, "db", all, ""); len(all) == 1 && (!all[0].IsReadOnly() || all[0].Path != source.Path) {
		t.Errorf("the candidate is %+v", all[0])
	}
}

func TestAVolumeIsLiveAtOnePath(t *testing.T) {
	list := livedir.List{{Path: "/opt/app/data", Group: "app-0", Volume: "app"}}
	for _, test := range []struct{ volume, path, want string }{
		{"app", "/opt/app/data", ""},
		{"app", "/opt/checkout/data", "is live at /opt/app/data"},
		{"other", "/opt/app/data/logs", "`host`"},
		{"other", "/opt/other", ""},
	} {
		fill := &plan.Fill{Source: workload.Fill{Volume: test.volume, Directory: test.path, IsOnHost: true}, IsNew: true}
		if got := misplacement(list, fill, func(string) bool { return true }); (got == "") != (test.want == "") || !strings.Contains(got, test.want) {
			t.Errorf("%s at %s: got %q, want %q", test.volume, test.path, got, test.want)
		}
	}
}
