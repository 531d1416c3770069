package oci

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"colloid.net/internal/background"
	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/runnerd/backend"
)

func TestKeptFiles(t *testing.T) {
	testenv.Needs(t, testenv.OtherUsers)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	trash := backend.Trash{Directory: t.TempDir(), Cleanups: new(background.Cleanups)}
	defer trash.Cleanups.Close()
	k := newKeptFiles(t.TempDir(), trash)
	launch := func(image string) (*backend.Job, string) {
		j := &backend.Job{Key: "spread.db", Spec: &workload.Spec{Image: image, DockerCompatible: true, ImageVolumes: []string{"/data"}}}
		j.Config.Directory = t.TempDir()
		must(os.WriteFile(filepath.Join(j.Config.Directory, fileContainer), nil, 0o600))
		return j, k.Layer(j.Key, 0, j.Spec)
	}

	old, oldLayer := launch("db:1")
	next, nextLayer := launch("db:2")
	must(k.take(old, 1<<20))
	if err := k.take(next, 1<<20); !errors.Is(err, errFilesInUse) {
		t.Errorf("two containers have one anonymous volume: %v", err)
	}

	must(os.RemoveAll(old.Config.Directory))
	owner := k.Prune()[0]
	k.Expire(owner, false, 0)
	k.Expire(owner, true, time.Hour)
	if !exists(oldLayer) {
		t.Error("a stopped service has lost its layer")
	}
	if got, want := k.Stopped(), []StoppedPart{{old.Key, oldLayer}, {old.Key, k.volumes(old)}}; !slices.Equal(got, want) {
		t.Errorf("the stopped parts are %v, want %v", got, want)
	}

	must(k.take(next, 1<<20))
	k.Expire(owner, true, 0)
	if layers := glob(k.directory, "*/*/layer-*"); !slices.Equal(layers, []string{nextLayer}) {
		t.Errorf("after an update, the layers are %q", layers)
	}

	must(os.RemoveAll(next.Config.Directory))
	k.Expire(owner, true, 0)
	if len(k.Prune()) > 0 {
		t.Error("the files of a deleted workload remain")
	}
}
