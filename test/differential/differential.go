package differential

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"go.yaml.in/yaml/v4"
	"golang.org/x/sys/unix"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/testenv"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/e2e/debimage"
)

// Result classifies a difference.
type Result string

// The results of a case in which Colloid differs from Docker.
const (
	Intended   Result = "intended"   // follows from running on a cluster
	Refused    Result = "refused"    // apply fails, and gives advice
	Announced  Result = "announced"  // apply names the difference
	Unforeseen Result = "unforeseen" // it depends on what the program does, which apply cannot know
)

// Difference describes a case in which Colloid differs from Docker.
type Difference struct {
	Result Result
	// Colloid is what the case prints on Colloid. If it is empty, the case prints the result and Text.
	Colloid string
	// Text is the reason or, if the case is refused or announced, a part of apply's message.
	Text string
	// Spares says why an announced case that runs differently leaves no data stale or lost.
	Spares string
}

// dataProjects are the projects, besides the MovedProjects, whose every case is about data.
var dataProjects = []string{"lifetimes", "survival"}

// checkAnnounced fails for a difference in data that only a message accompanies. A script does not read messages, so Colloid has to
// do what Docker does, or to refuse. Any announced case that runs differently counts, unless its entry says why it is harmless.
func (d Difference) checkAnnounced(project string) error {
	if d.Result != Announced || d.Colloid == "" {
		return nil
	}

	isAboutData := path.Dir(project) == "moved" || slices.Contains(dataProjects, project) || strings.HasPrefix(d.Colloid, "exit 0")
	if isAboutData || d.Spares == "" {
		return errors.New("a warning is no fix for a difference in data: behave as Docker does, or refuse")
	}
	return nil
}

// Side is a system that runs projects.
type Side struct {
	// Environment holds PATH, COMPOSE, IMAGES, HOST_NAME and HOST_PATHS, and whatever the client needs.
	Environment []string
	// InNetwork calls a function in the network namespace of the host.
	InNetwork func(func() error) error
	// Login, if set, returns the command that runs a line of shell on the host. The scripts then run there, below /srv.
	Login func(ctx context.Context, line string) *exec.Cmd
}

const scriptTimeout = 20 * time.Minute

// Run runs a project's script, and returns its cases and the messages of its commands.
func (s Side) Run(t testing.TB, project string) (cases, messages string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), scriptTimeout)
	defer cancel()

	command := s.command(ctx, t, project)
	command.WaitDelay = time.Second

	var output, said bytes.Buffer
	command.Stdout = &output
	command.Stderr = &said
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("messages:\n%s", &said)
		}
	})

	check(t, s.InNetwork(command.Start))
	if err := command.Wait(); err != nil {
		t.Errorf("%s.sh: %v", project, err)
	}

	return output.String(), said.String()
}

// command prepares a run of a project's script, in an empty directory with the project's name.
func (s Side) command(ctx context.Context, t testing.TB, project string) *exec.Cmd {
	files := slices.Compact([]string{"lib.bash", path.Join(path.Dir(project), "lib.bash"), project + ".sh"})
	const ending = "down || true"

	if s.Login == nil {
		var script string
		for _, file := range files {
			script += cmdline.Format(". %s; ", dataPath(t, file))
		}

		command := exec.CommandContext(ctx, "bash", "-c", script+ending)
		command.Dir = filepath.Join(t.TempDir(), path.Base(project))
		command.Env = s.Environment
		check(t, os.Mkdir(command.Dir, 0o755))
		return command
	}

	var script []byte
	for _, file := range files {
		text, err := os.ReadFile(dataPath(t, file))
		check(t, err)
		script = append(script, text...)
	}

	directory := "/srv/" + path.Base(project)
	command := s.Login(ctx, cmdline.Format("mkdir %s && cd %[1]s && cat >%[1]s.sh && env %s bash %[1]s.sh </dev/null", directory, s.Environment))
	command.Stdin = bytes.NewReader(append(script, ending...))
	return command
}

// Compare runs a project on Colloid, and reports each case that is neither as recorded nor a listed difference.
func (s Side) Compare(t testing.TB, project string) {
	t.Helper()
	output, messages := s.Run(t, project)
	cases := parseCases(output)
	listed := differences(t)

	for name, docker := range recorded(t, project) {
		want := docker
		difference, differs := listed[name]
		if err := difference.checkAnnounced(project); err != nil {
			t.Errorf("%s: %v", name, err)
		}

		isSaid := difference.Result == Refused || difference.Result == Announced
		switch {
		case differs && difference.Colloid == "":
			want = string(difference.Result) + ": " + difference.Text
		case differs:
			want = difference.Colloid
			if isSaid && !strings.Contains(messages, difference.Text) {
				t.Errorf("%s: apply did not say %q", name, difference.Text)
			}
		}

		if got, ran := cases[name]; !ran {
			t.Errorf("%s: did not run", name)
		} else if got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}

// Projects returns the names of the projects.
func Projects(t testing.TB) []string { return projectsIn(t, ".") }

// MovedProjects returns the names of the projects that begin under Docker, and then go on calling docker. Their side needs MOVE
// in its environment, and the StoreImages in its registry.
func MovedProjects(t testing.TB) []string { return projectsIn(t, "moved") }

func projectsIn(t testing.TB, directory string) (names []string) {
	scripts, err := filepath.Glob(dataPath(t, directory+"/*.sh"))
	check(t, err)

	for _, script := range scripts {
		names = append(names, path.Join(directory, strings.TrimSuffix(filepath.Base(script), ".sh")))
	}

	return names
}

// HostPaths returns the directory for the projects' absolute paths. It has another file system at disks/second.
func HostPaths(t testing.TB) string {
	directory := t.TempDir()
	second := filepath.Join(directory, "disks/second")
	check(t, os.MkdirAll(second, 0o755))

	check(t, unix.Mount("none", second, "tmpfs", 0, "size=1m"))
	t.Cleanup(func() { check(t, unix.Unmount(second, unix.MNT_DETACH)) })

	check(t, os.WriteFile(filepath.Join(second, "file"), []byte("second disk\n"), 0o644))
	return directory
}

// tellScript requests a missing page from the service db, which logs its name. A new container's network may need a moment.
const tellScript = `#!/bin/sh
for attempt in 1 2 3 4 5; do
	wget -O- "http://db/$1" 2>&1 | grep -q 404 && break
	sleep 1
done
`

// Images returns the images of the projects by name.
func Images(t testing.TB) map[string]v1.Image {
	content := map[string]string{"bin/tell": tellScript, "www/index.html": "ok\n", "seed/file": "seed\n"}
	layer := imagetest.TarWith(t, content,
		tar.Header{Name: "bin/tell", Mode: 0o755},
		tar.Header{Name: "large-id", Uid: 1000660000, Gid: 1000660000},
		tar.Header{Name: "linked", Typeflag: tar.TypeSymlink, Linkname: "/seed"},
		tar.Header{Name: "etc/conf.d/", Typeflag: tar.TypeDir},
		tar.Header{Name: "etc/conf.d/default.conf"},
		tar.Header{Name: "sticky/", Typeflag: tar.TypeDir, Mode: 0o1777},
		tar.Header{Name: "aged/", Typeflag: tar.TypeDir, Gid: 33, Mode: 0o2750, ModTime: time.Unix(1e9, 0)},
		tar.Header{Name: "aged/file", ModTime: time.Unix(1e9, 0)},
		tar.Header{Name: "www/", Typeflag: tar.TypeDir},
		tar.Header{Name: "www/index.html"},
		tar.Header{Name: "owned/", Typeflag: tar.TypeDir, Uid: 1000, Mode: 0o700},
		tar.Header{Name: "seed/", Typeflag: tar.TypeDir, Uid: 1000, Mode: 0o775},
		tar.Header{Name: "seed/file", Uid: 1000, Mode: 0o640},
		tar.Header{Name: "seed/link", Typeflag: tar.TypeSymlink, Linkname: "file"},
		tar.Header{Name: "seed/sub/", Typeflag: tar.TypeDir, Uid: 33, Mode: 0o2750},
	)

	linkedEtc := imagetest.TarWith(t, nil,
		tar.Header{Name: "settings/", Typeflag: tar.TypeDir},
		tar.Header{Name: "etc", Typeflag: tar.TypeSymlink, Linkname: "/settings"},
	)

	sleep := []string{"sleep", "1000"}
	return map[string]v1.Image{
		"box":        debimage.Image(t, v1.Config{Cmd: sleep, Env: []string{"PATH=/bin", "FROM_IMAGE=yes"}}, layer),
		"volume":     debimage.Image(t, v1.Config{Cmd: sleep, Volumes: map[string]struct{}{"/owned": {}}}, layer),
		"linked-etc": debimage.Image(t, v1.Config{Cmd: sleep}, linkedEtc),
		"entry":      debimage.Image(t, v1.Config{Entrypoint: []string{"printf", `[%s]\n`, "entry"}, Cmd: []string{"cmd"}}, layer),
	}
}

// storeScript is the program of the MovedProjects.
const storeScript = `#!/bin/sh
case $1 in
add) shift; echo "$*" >>/owned/rows ;;
dump) cat /owned/rows ;;
load) cat >/owned/rows ;;
version) cat /version ;;
esac
`

// StoreImages returns the two versions of the image of the MovedProjects, by name.
func StoreImages(t testing.TB) map[string]v1.Image {
	images := map[string]v1.Image{}
	for _, version := range []string{"1", "2"} {
		layer := imagetest.TarWith(t, map[string]string{"bin/store": storeScript, "version": "v" + version + "\n"},
			tar.Header{Name: "bin/store", Mode: 0o755},
			tar.Header{Name: "version"},
			tar.Header{Name: "owned/", Typeflag: tar.TypeDir, Uid: 1000},
		)
		images["store:"+version] = debimage.Image(t, v1.Config{Cmd: []string{"sleep", "1000"}}, layer)
	}
	return images
}

func parseCases(output string) map[string]string {
	cases := map[string]string{}
	for line := range strings.Lines(output) {
		name, value, _ := strings.Cut(line, ": ")
		cases[name] = strings.TrimSpace(value)
	}

	return cases
}

func recorded(t testing.TB, project string) map[string]string {
	text, err := os.ReadFile(dataPath(t, project+".out"))
	check(t, err)
	return parseCases(string(text))
}

func differences(t testing.TB) (byCase map[string]Difference) {
	text, err := os.ReadFile(dataPath(t, "differences.yaml"))
	check(t, err)
	check(t, yaml.Unmarshal(text, &byCase))
	return byCase
}

func dataPath(t testing.TB, name string) string {
	root, err := testenv.ModuleRoot()
	check(t, err)
	return filepath.Join(root, "test/differential/testdata", name)
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
