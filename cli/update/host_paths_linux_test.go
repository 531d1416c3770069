package update

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/workload"
)

func TestNoCopyGetsASocketOfTheHost(t *testing.T) {
	root := t.TempDir()
	at := func(name string) string { return filepath.Join(root, name) }
	err := errors.Join(os.MkdirAll(at("run/db"), 0o755), os.Mkdir(at("media"), 0o755), os.WriteFile(at("media/a"), nil, 0o644),
		unix.Mknod(at("run/db/socket"), unix.S_IFSOCK|0o600, 0), unix.Mkfifo(at("pipe"), 0o600), os.Symlink("run", at("link")))
	if err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct {
		path     string
		readOnly bool
		named    string
	}{
		{"run", true, "run/db/socket"},
		{"run/db/socket", true, "run/db/socket"},
		{"link", true, "run/db/socket"},
		{"pipe", true, "pipe"},
		{"run", false, ""}, // it becomes an empty directory
		{"media", true, ""},
		{"missing", true, ""},
	} {
		spec := new(workload.Spec)
		spec.HostMounts = []workload.HostMount{{Path: at(c.path), ReadOnly: c.readOnly}}

		err := checkHostPaths(spec)
		isAsWanted := err == nil
		if c.named != "" {
			isAsWanted = err != nil && strings.Contains(err.Error(), c.named)
		}
		if !isAsWanted {
			t.Errorf("%s, read-only %t: got %v, want a refusal that names %q", c.path, c.readOnly, err, c.named)
		}
	}
}
