package e2e

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// flushesVolume reports whether a cell has a process that writes a volume back.
func flushesVolume(cell *cluster.Cell) bool {
	for pid := range cell.Running("mountd") {
		if arguments, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)); bytes.Contains(arguments, []byte("write-back")) {
			return true
		}
	}
	return false
}

func TestWritesAfterARestSurviveAPowerCut(t *testing.T)        { cutPowerAfterARest(t, 1) }
func TestWritesAfterARestSurviveAFailoverOfThree(t *testing.T) { cutPowerAfterARest(t, 3) }

// cutPowerAfterARest overwrites a file in place, because the journal alone saves new data but not such a change.
func cutPowerAfterARest(t *testing.T, hosts int) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startSyncCounter(t, hosts)
	f.allow()
	f.run(f.Cells[0], 0, "apply", "-f", f.file(syncSettings))

	for _, way := range []string{"mmap", "call"} {
		f.watchdog.Reset(syncWatchdogPeriod)
		f.served(f.Running(), "ok")
		f.countTo(1)
		f.writeMarker("none")
		file, err := os.OpenFile(f.markerPath(), os.O_RDWR, 0)
		f.must(err)
		mapped, err := unix.Mmap(int(file.Fd()), 0, len(way), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
		f.must(err)
		copy(mapped, "once") // the page has been writable before

		f.wait("the volume to become active", func(context.Context) error { return expectFlushes(f.owner, true) })
		f.wait("the volume to rest", func(context.Context) error { return expectFlushes(f.owner, false) })
		if way == "mmap" {
			copy(mapped, way)
		} else {
			_, err = file.WriteAt([]byte(way), 0)
		}
		f.must(err, unix.Munmap(mapped), file.Close())

		// By itself, the kernel keeps the page for 30 s. A sync(2) of another test can save it too, so the process must be seen.
		// After such a sync, the volume may rest again before the power cut.
		owner, hasFlushed := f.owner, false
		for began := time.Now(); time.Since(began) < 12*time.Second; time.Sleep(250 * time.Millisecond) {
			hasFlushed = hasFlushed || flushesVolume(owner)
		}
		if !hasFlushed {
			t.Fatalf("no write-back process ran after a write by %s", way)
		}

		f.must(owner.PowerOff())
		if hosts > 1 {
			f.served(f.Running(), "degraded")
		}

		f.must(owner.PowerOn(t.Context()))
		f.served(f.Running(), "ok")
		f.wait("the mount", func(context.Context) error {
			_, err := os.Stat(f.markerPath())
			return err
		})
		f.expectMarker(way)
	}
}

func expectFlushes(cell *cluster.Cell, want bool) error {
	if flushesVolume(cell) != want {
		return fmt.Errorf("a write-back process runs: %t", !want)
	}
	return nil
}
