package differential

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/dockerd"
)

var rewrite = flag.Bool("rewrite", false, "write the recordings or the reference instead of checking them")

func TestRecordingsMatchDocker(t *testing.T) {
	testenv.Suite(t, "test-docker")
	dockerd.Needs(t)
	hostPaths := HostPaths(t)
	engine := dockerd.Start(t)
	registry := startRegistry(t, engine)
	for name, image := range Images(t) {
		registry.Push(t, name, image)
		engine.Run(t, "pull", registry.Host+"/"+name)
	}

	for name, image := range StoreImages(t) {
		registry.Push(t, name, image)
	}

	docker := Side{
		Environment: []string{
			"COMPOSE=docker-compose", "IMAGES=" + registry.Host + "/", "HOST_PATHS=" + hostPaths,
			"MOVE=true", "HOME=" + t.TempDir(), "PATH=" + engine.Bin + ":/usr/bin:/bin",
		},
		InNetwork: engine.InNetwork,
	}

	for _, project := range append(Projects(t), MovedProjects(t)...) {
		t.Run(project, func(t *testing.T) {
			t.Parallel()
			output, messages := docker.Run(t, project)
			if strings.Contains(messages, "timed out") {
				t.Error("the script does not work under Docker")
			}

			expectFile(t, dataPath(t, project+".out"), output, "make test-docker REWRITE=1")
		})
	}
}

// startRegistry starts a registry on the engine's loopback address, where Docker accepts any certificate.
func startRegistry(t *testing.T, engine *dockerd.Engine) *imagetest.Registry {
	var listener net.Listener
	check(t, engine.InNetwork(func() (err error) {
		listener, err = net.Listen("tcp", "127.0.0.1:0")
		return err
	}))

	return imagetest.NewRegistryOn(t, listener, func(ctx context.Context, kind, address string) (conn net.Conn, err error) {
		err = engine.InNetwork(func() error {
			conn, err = new(net.Dialer).DialContext(ctx, kind, address)
			return err
		})
		return conn, err
	})
}

func TestNoDifferenceInDataIsOnlyAnnounced(t *testing.T) {
	listed := differences(t)
	for _, project := range append(Projects(t), MovedProjects(t)...) {
		for name := range recorded(t, project) {
			if err := listed[name].checkAnnounced(project); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}
	}

	for project, stale := range map[string]Difference{
		"mounts":       {Result: Announced, Colloid: "old"},
		"habits":       {Result: Announced, Colloid: "exit 0 old", Spares: "an excuse"},
		"lifetimes":    {Result: Announced, Colloid: "old", Spares: "an excuse"},
		"moved/photos": {Result: Announced, Colloid: "old", Spares: "an excuse"},
	} {
		if stale.checkAnnounced(project) == nil {
			t.Errorf("%s may have %+v", project, stale)
		}
	}
}

const (
	referencePath = "../../docs/reference/docker-compatibility.md"
	tablesBegin   = "<!-- Generated from test/differential by make docs. -->\n"
	tablesEnd     = "<!-- End of the generated part. -->\n"
)

var sections = []struct {
	result        Result
	title, column string
}{
	{Intended, "Intended differences", "On Colloid"},
	{Unforeseen, "Differences that `apply` cannot foresee", "On Colloid"},
	{Announced, "Announced by `apply`", "Message"},
	{Refused, "Refused with advice", "Message"},
}

func TestReferenceIsCurrent(t *testing.T) {
	cases := map[string]string{}
	for _, project := range append(Projects(t), MovedProjects(t)...) {
		for name, value := range recorded(t, project) {
			if _, isTaken := cases[name]; isTaken {
				t.Errorf("two cases are named %q", name)
			}
			cases[name] = value
		}
	}

	listed := differences(t)
	rows := map[Result][]string{}
	for _, name := range slices.Sorted(maps.Keys(listed)) {
		d := listed[name]
		if docker, exists := cases[name]; !exists || docker == d.Colloid {
			t.Errorf("%q is not a case that differs", name)
		}
		rows[d.Result] = append(rows[d.Result], fmt.Sprintf("| %s | %s |\n", name, d.Text))
	}

	tables := fmt.Sprintf("\nOf %d cases, %d give the same result as Docker. These are the others.\n\n", len(cases), len(cases)-len(listed))
	for _, section := range sections {
		tables += fmt.Sprintf("### %s (%d)\n\n", section.title, len(rows[section.result]))
		tables += fmt.Sprintf("| Case | %s |\n|---|---|\n%s\n", section.column, strings.Join(rows[section.result], ""))
		delete(rows, section.result)
	}
	if len(rows) > 0 {
		t.Errorf("unknown results: %v", rows)
	}

	text, err := os.ReadFile(referencePath)
	check(t, err)

	before, _, _ := strings.Cut(string(text), tablesBegin)
	_, after, _ := strings.Cut(string(text), tablesEnd)
	expectFile(t, referencePath, before+tablesBegin+tables+tablesEnd+after, "make docs")
}

func expectFile(t *testing.T, path, want, remedy string) {
	t.Helper()
	if *rewrite {
		check(t, os.WriteFile(path, []byte(want), 0o644))
	}

	text, err := os.ReadFile(path)
	check(t, err)
	if string(text) != want {
		t.Errorf("%s is out of date; `%s` changes it to:\n%s", path, remedy, want)
	}
}
