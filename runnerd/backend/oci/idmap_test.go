package oci

import (
	"os"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/fence"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/image"
	"colloid.net/runnerd/sandbox"
)

func TestOwnersChangeWhereMappingIsUnsupported(t *testing.T) {
	testenv.Needs(t, testenv.Containers)
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	root := t.TempDir()
	runtime.LockOSThread() // never unlocked, so the namespace ends with the thread
	check(unix.Unshare(unix.CLONE_NEWNS))
	check(unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""))
	check(unix.Mount("ramfs", root, "ramfs", 0, ""))
	defer unix.Unmount(root, unix.MNT_DETACH)

	for _, path := range []string{"/data", "/data/inner"} {
		check(os.Mkdir(root+path, 0o700))
		check(os.Chown(root+path, fence.FirstVolumeID+70, fence.FirstVolumeID))
	}

	job := &backend.Job{Spec: &workload.Spec{Volumes: []workload.Volume{{Name: "data", MountPath: "/data"}}}, PinnedRoot: root}
	job.Progress = func(string) {}
	mounts, err := (&Backend{images: new(image.Client)}).volumes(t.Context(), job, t.TempDir(), fence.FirstInstanceID, true)
	check(err)

	for _, path := range []string{"/data", "/data/inner"} {
		var stat unix.Stat_t
		check(unix.Stat(root+path, &stat))
		if mounts[0].Owners != sandbox.OwnersShifted || stat.Uid != fence.FirstInstanceID+70 {
			t.Errorf("%s belongs to %#x, and is mounted as %+v", path, stat.Uid, mounts[0])
		}
	}
}
