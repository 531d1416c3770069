package oci

import (
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

func TestSeedingWaitsOnlyForTheSameVolume(t *testing.T) {
	directory, alias := t.TempDir(), filepath.Join(t.TempDir(), "alias")
	os.Symlink(directory, alias)

	synctest.Test(t, func(t *testing.T) {
		lock := func(place string) func() {
			unlock, err := lockVolume(place, ignoreProgress)
			if err != nil {
				panic(err)
			}
			return unlock
		}

		unlock := lock(directory + "/large")
		lock(directory + "/other")()
		lock(t.TempDir() + "/large")()

		var isLocked atomic.Bool
		go func() {
			defer lock(alias + "/large")()
			isLocked.Store(true)
		}()

		synctest.Wait()
		if isLocked.Load() {
			t.Error("two containers seed one volume at the same time")
		}
		unlock()
	})
}
