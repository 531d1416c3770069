package filesnapshot

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/volumepb"
)

func TestATreeIsListedLikeASnapshot(t *testing.T) {
	command := exec.Command("sh", "-ec", "mkdir -p data/a data/ab lost+found; echo x >data/a/f; ln data/a/f data/ab/g; ln -s a data/l")
	command.Dir = t.TempDir()
	if err := command.Run(); err != nil {
		t.Fatal(err)
	}

	for _, test := range []struct {
		path  string
		depth int
		want  string
	}{
		{"", 1, "data:0 "},
		{"data", 0, "data:0 data/a:0 data/a/f:2 data/ab:0 data/ab/g:0data/a/f data/l:0a "},
		{"data/a", 0, "data/a:0 data/a/f:2 "},
		{"data/ab/g", 0, "data/ab/g:2 "},
		{"data/l/f", 0, ""},
		{"../data", 0, ""},
	} {
		var paths [][]byte
		if test.path != "" {
			paths = append(paths, []byte(test.path))
		}

		var got string
		err := ListTree(t.Context(), command.Dir, paths, test.depth, func(files []*volumepb.File) error {
			for _, f := range files {
				got += fmt.Sprintf("%s:%d%s ", f.Path, f.Size, f.Link)
			}
			return nil
		})
		if got != test.want || (err == nil) != (got != "") {
			t.Errorf("%q: got %q, %v; want %q", test.path, got, err, test.want)
		}
	}
}

func TestDeepDirectoriesAreStoredOrNoticedInAdvance(t *testing.T) {
	testenv.Full(t)
	root, err := os.OpenRoot(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()

	var archive bytes.Buffer
	if err := root.MkdirAll(strings.Repeat("d/", 260), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := ExportTree(t.Context(), root.Name(), &archive, t.Context().Err); err != nil {
		t.Fatal(err)
	}
	if err := Import(&archive, t.TempDir(), 0, nil); err != nil {
		t.Fatal(err)
	}

	if err := root.MkdirAll(strings.Repeat("d/", depthMax+1), 0o755); err != nil {
		t.Fatal(err)
	}
	if CheckLimits(t.Context(), root.Name()) == nil {
		t.Error("a tree that is too deep passes the check")
	}
	if got := omissionsOf(t, ExportTree(t.Context(), root.Name(), &archive, t.Context().Err)); !strings.Contains(got, "nested too deeply") {
		t.Errorf("the export of that tree reports %q", got)
	}
}
