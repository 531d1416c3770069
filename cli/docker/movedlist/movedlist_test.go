package movedlist

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"colloid.net/cli/docker/engine"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func write(t *testing.T, path, text string) {
	t.Helper()
	check(t, os.MkdirAll(filepath.Dir(path), 0o755))
	check(t, os.WriteFile(path, []byte(text), 0o755))
}

func variables(all map[string]string) func(string) string {
	return func(name string) string { return all[name] }
}

func TestConcurrentMovesAreAllListed(t *testing.T) {
	getenv := variables(map[string]string{"COLLOID_DIR": t.TempDir()})
	var moves sync.WaitGroup
	for i := range 16 {
		moves.Go(func() {
			if err := Add(getenv, Project{Name: fmt.Sprint("p", i%8), Directory: "/srv"}); err != nil {
				t.Error(err)
			}
		})
	}
	moves.Wait()
	check(t, Remove(getenv, "p0"))

	list, err := Read(getenv)
	check(t, err)
	if len(list) != 7 || list.Project("p0") != nil {
		t.Errorf("the list is %v", list)
	}

	info, err := os.Stat(Path(getenv))
	check(t, err)
	if info.Mode().Perm() != 0o644 {
		t.Errorf("the list has the mode %v", info.Mode())
	}
}

func TestEngineFollowsDockersContext(t *testing.T) {
	home := t.TempDir()
	write(t, home+"/.docker/config.json", `{"currentContext": "far"}`)
	write(t, fmt.Sprintf("%s/.docker/contexts/meta/%x/meta.json", home, sha256.Sum256([]byte("far"))),
		`{"Endpoints": {"docker": {"Host": "ssh://far"}}}`)

	for name, want := range map[string]string{"": "ssh://far", "default": engine.DefaultAddress, "absent": "context absent"} {
		if got := engine.Address(variables(map[string]string{"HOME": home, "DOCKER_CONTEXT": name})); got != want {
			t.Errorf("context %q: got %s, want %s", name, got, want)
		}
	}
}

func TestAStoppedEngineKeepsItsProjects(t *testing.T) {
	top := t.TempDir()
	check(t, os.Mkdir(top+"/run", 0o755))
	check(t, os.Symlink("run", top+"/var-run"))

	list := List{{Name: "shop", Engine: "unix://" + top + "/var-run/docker.sock"}}
	if len(list.On("unix://"+top+"/run/docker.sock")) != 1 || len(list.On(engine.DefaultAddress)) != 0 {
		t.Error("the project belongs to the wrong engine")
	}
}

func TestLinksKeepDockersPrograms(t *testing.T) {
	top := t.TempDir()
	write(t, top+"/colloid", "")
	write(t, top+"/wrappers/docker", "")
	write(t, top+"/bin/docker", "docker")
	write(t, top+"/later/docker-compose", "compose")

	path := []string{top + "/wrappers", top + "/bin", top + "/later"}
	getenv := variables(map[string]string{"PATH": strings.Join(path, ":")})
	links := Links{directory: top + "/bin", names: Names, path: path}

	if warnings := strings.Join(links.Warnings(), "\n"); !strings.Contains(warnings, "wrappers/docker hides") || strings.Contains(warnings, "later") {
		t.Errorf("the warnings are:\n%s", warnings)
	}

	for range 2 {
		check(t, links.Install(top+"/colloid"))
	}
	if !links.AreInstalled() {
		t.Error("the links are missing")
	}

	for name, want := range map[string]string{"docker": "/bin/docker.distrib", "docker-compose": "/later/docker-compose"} {
		if got, err := engine.Program(name, getenv); got != top+want {
			t.Errorf("%s is %s, %v", name, got, err)
		}
	}
	if _, err := engine.Program("absent", getenv); !errors.Is(err, exec.ErrNotFound) {
		t.Errorf("a missing program: %v", err)
	}

	check(t, os.Remove(top+"/colloid"))
	_, err := links.Remove()
	check(t, err)

	entries, _ := os.ReadDir(top + "/bin")
	if text, _ := os.ReadFile(top + "/bin/docker"); string(text) != "docker" || len(entries) != 1 {
		t.Errorf("docker is %q, and its directory has %v", text, entries)
	}
}

func TestAnEarlierVersionsListMovesWhole(t *testing.T) {
	top := t.TempDir()
	s := store{top + "/colloid-moved.json", top + "/colloid/moved.json"}
	write(t, s.former, `[{"name": "shop", "directory": "/srv/shop", "volumes": ["shop_db"], "allowed": ["/srv/shop.env"]}]`)
	check(t, s.update(func(list List) List { return append(list, Project{Name: "blog"}) }))

	// A locked disk shows an empty directory.
	check(t, os.Rename(top+"/colloid", top+"/locked"))
	list, err := s.read()
	check(t, err)
	if shop := list.WithVolume("shop_db"); len(list) != 2 || shop == nil || len(shop.Allowed) != 1 {
		t.Errorf("the list is %v", list)
	}

	check(t, os.Rename(top+"/locked", top+"/colloid"))
	check(t, s.update(func(List) List { return nil }))
	for _, path := range []string{s.path, s.former} {
		if _, err := os.Stat(path); err == nil {
			t.Errorf("%s is left", path)
		}
	}
}

func TestOnlyProjectsThatStayedOrReturnedJoinAMovedNetwork(t *testing.T) {
	var stays engine.Container
	check(t, json.Unmarshal([]byte(`{"Config": {"Labels": {"com.docker.compose.project": "stays"}}, "NetworkSettings": {"Networks": {"proxy": {}}}}`), &stays))

	getenv := variables(map[string]string{"COLLOID_DIR": t.TempDir()})
	for _, name := range []string{"nginx", "returns"} {
		p := Project{Name: name, Directory: "/srv"}
		p.NoteNetworks([]string{"bridge", "proxy"}, []engine.Container{stays})
		check(t, Add(getenv, p))
	}
	check(t, Remove(getenv, "returns"))
	check(t, Remove(getenv, "new"))

	list, err := Read(getenv)
	check(t, err)
	for project, isExcluded := range map[string]bool{"stays": false, "returns": false, "new": true} {
		if (list.Excluding(project, "proxy") != nil) != isExcluded || list.Excluding(project, "bridge") != nil {
			t.Errorf("%s is misjudged by %v", project, list)
		}
	}
}

func TestUnitsReachTheLinksOnlyAtTheirPlace(t *testing.T) {
	top := t.TempDir()
	write(t, top+"/plugins/docker-compose", "")
	write(t, top+"/bin/docker", "")
	write(t, top+"/local/docker", "")
	check(t, os.Symlink("bin", top+"/merged"))
	check(t, os.Symlink("../plugins/docker-compose", top+"/bin/docker-compose"))
	check(t, os.Symlink("../bin/docker-compose", top+"/local/docker-compose"))

	links := Links{directory: top + "/bin", names: Names}
	for program, want := range map[string]bool{
		"/bin/docker": true, "/merged/docker": true, "/bin/docker-compose": true, "/local/docker-compose": true,
		"/local/docker": false, "/plugins/docker-compose": false,
	} {
		if links.Intercept(top+program) != want {
			t.Errorf("%s: want %v", program, want)
		}
	}
}
