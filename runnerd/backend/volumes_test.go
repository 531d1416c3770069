package backend

import (
	"errors"
	"os"
	"syscall"
	"testing"

	"colloid.net/internal/workload"
	"colloid.net/ipc/fence"
)

func TestVolumedCannotRedirectAVolume(t *testing.T) {
	provider, elsewhere := volumeProvider{state: t.TempDir()}, t.TempDir()
	live := fence.LiveDirectory(provider.state, "db-0")
	if err := os.MkdirAll(live, 0o700); err != nil {
		t.Fatal(err)
	}

	job := Job{Spec: new(workload.Spec)}
	root, err := job.pinRoot(provider, "db-0")
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()

	if err := os.Rename(live, live+".old"); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(elsewhere, live); err != nil {
		t.Fatal(err)
	}

	_, err = job.MakeVolume("data", Owners{Count: 1})
	if entries, _ := os.ReadDir(elsewhere); err != nil || len(entries) > 0 {
		t.Errorf("the link's target has %v: %v", entries, err)
	}
	if _, err := job.pinRoot(provider, "db-0"); !errors.Is(err, syscall.ELOOP) {
		t.Errorf("the next start got %v", err)
	}
}
