package oci

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/image"
)

func ignoreProgress(int64) error { return nil }

// seedOneFile fills a new volume from an image that has one file, and returns the volume's path.
func seedOneFile(t *testing.T, name string, size int, advance advanceFunc) (string, error) {
	rootfs, place := t.TempDir(), filepath.Join(t.TempDir(), "volume")
	path := filepath.Join(rootfs, "data", name)
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, make([]byte, size), 0o600)); err != nil {
		t.Fatal(err)
	}

	owners := backend.Owners{UID: uint32(os.Getuid()), GID: uint32(os.Getgid()), Count: 1}
	return place, seedVolume(rootfs, "/data", place, owners, false, advance)
}

func TestSeedingCopiesNamesThatAreNotUTF8(t *testing.T) {
	const name, size = "caf\xe9/menu", 2*copyChunk + 1
	place, err := seedOneFile(t, name, size, ignoreProgress)
	if err != nil {
		t.Fatal(err)
	}

	if content, err := os.ReadFile(filepath.Join(place, name)); len(content) != size {
		t.Errorf("the copy has %d of %d bytes: %v", len(content), size, err)
	}
}

func TestSlowSeedingShowsProgressAndCanBeStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()

		var reason string
		images := new(image.Client)
		job := &backend.Job{Spec: new(workload.Spec), Progress: func(text string) { reason = text }}
		advance, end := (&Backend{images: images}).followCopies(ctx, job)

		place, err := seedOneFile(t, "large", 4*copyChunk, func(bytes int64) error {
			time.Sleep(slowCopyAfter)
			if listed, work := images.Downloads(); len(listed) == 1 && work > copyChunk {
				stop()
			}
			return advance(bytes)
		})
		end()

		if !errors.Is(err, context.Canceled) || reason == "" {
			t.Errorf("the copy ended with %v, and status showed %q", err, reason)
		}
		if !isEmpty(filepath.Dir(place)) {
			t.Error("a part of the volume is left")
		}
		if listed, _ := images.Downloads(); len(listed) > 0 {
			t.Errorf("still listed: %v", listed)
		}
	})
}

func TestSeedingDoesNotHoldUpAnotherVolume(t *testing.T) {
	var hasFinished atomic.Bool
	seedAnother := func() {
		go func() {
			_, err := seedOneFile(t, "small", 1, ignoreProgress)
			hasFinished.Store(err == nil)
		}()
		testenv.Eventually(t, "the second volume, in the middle of the first", hasFinished.Load)
	}

	var once sync.Once
	_, err := seedOneFile(t, "large", 1, func(int64) error {
		once.Do(seedAnother)
		return nil
	})
	if err != nil || !hasFinished.Load() {
		t.Errorf("the volumes were not filled side by side: %v", err)
	}
}

func TestAContainerCannotTurnItsVolumeIntoAFile(t *testing.T) {
	directory := t.TempDir()
	if err := os.WriteFile(filepath.Join(directory, workload.SingleFile), nil, 0o600); err != nil {
		t.Fatal(err)
	}

	for volume, want := range map[workload.Volume]string{
		{IsFile: true, AwaitData: 1}: workload.SingleFile,
		{IsFile: true}:               workload.SingleFile,
		{AwaitData: 1}:               "",
		{}:                           "",
	} {
		if got, err := partOf(directory, volume, 0); got != filepath.Join(directory, want) {
			t.Errorf("%+v: the container gets %s, %v", volume, got, err)
		}
	}
}
