package filereplica

import (
	"crypto/rand"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/disk"
)

// smallHistory returns a history on a disk that holds six snapshots of captureTable above the default reserve. The disk
// is attached to no directory, so it cannot outlive the test.
func smallHistory(t *testing.T) *Replica {
	testenv.Needs(t, testenv.Mounts)
	config, err := unix.Fsopen("tmpfs", unix.FSOPEN_CLOEXEC)
	must(t, err, unix.FsconfigSetString(config, "size", "2m"), unix.FsconfigCreate(config))
	mount, err := unix.Fsmount(config, unix.FSMOUNT_CLOEXEC, 0)
	must(t, err, unix.Close(config))
	t.Cleanup(func() { unix.Close(mount) })

	r, err := Open(fmt.Sprintf("/proc/self/fd/%d/history", mount))
	must(t, err)
	r.Store.Reserve = -1
	return r
}

// captureTable adds a snapshot that shares nothing with the others.
func captureTable(t *testing.T, r *Replica, reason string) error {
	return captureBytes(t, r, 270<<10, reason)
}

func captureBytes(t *testing.T, r *Replica, size int, reason string) error {
	return captureFor(t, r, size, Purpose{Reason: reason})
}

// captureFor keeps the live directory on another disk, so that only the snapshots take space.
func captureFor(t *testing.T, r *Replica, size int, why Purpose) error {
	tree := t.TempDir()
	table := make([]byte, size)
	rand.Read(table)
	must(t, os.Mkdir(tree+"/data", 0o755), os.WriteFile(tree+"/data/table", table, 0o644))
	must(t, os.Symlink(tree, r.path("live")))
	defer os.Remove(r.path("live"))

	return r.WithRoom(func() error {
		defer r.scanner.Forget()
		_, err := r.Snapshot(t.Context(), nil, why)
		return err
	})
}

func fillDisk(r *Replica) { os.WriteFile(r.path("filler"), make([]byte, 2<<20), 0o600) }

func expectIntact(t *testing.T, r *Replica, count int) {
	t.Helper()
	if missing, damage := r.damage(); len(missing) > 0 || len(r.snapshots) != count {
		t.Fatalf("got %d snapshots, want %d; %v", len(r.snapshots), count, damage)
	}
}

func TestOnlyOldAutomaticSnapshotsGiveWay(t *testing.T) {
	r := smallHistory(t)
	must(t, captureTable(t, r, "manual"), captureTable(t, r, "before restore"), captureTable(t, r, ""))
	r.Committed = r.Head().ID
	must(t, captureTable(t, r, ""))
	_, release, err := r.Pin(r.Head().ID)
	must(t, err)
	defer release()

	kept := r.History().Snapshots
	for range 8 {
		must(t, captureTable(t, r, ""))
	}

	newest := r.Head()
	fillDisk(r)
	must(t, r.Trim())
	expectIntact(t, r, 5)
	if r.Head() != newest || fmt.Sprint(r.History().Snapshots[1:]) != fmt.Sprint(kept) {
		t.Fatalf("the history is %v", r.History())
	}

	fillDisk(r)
	if err := captureTable(t, r, ""); !disk.IsFull(err) {
		t.Fatalf("a snapshot without room: %v", err)
	}
	must(t, r.Delete(cas.HashOf(kept[len(kept)-1].Id)))
	expectIntact(t, r, 4)
}

func TestADeletionReachesACellThatWasDown(t *testing.T) {
	for protect, want := range map[bool]string{false: "2", true: "2 1"} {
		a, b := own(t, open(t, t.TempDir()), 1), open(t, t.TempDir())
		b.Protect = protect
		first := commit(t, a, "1", "manual")
		commit(t, a, "2", "manual")
		follow(t, b, a)
		must(t, a.Delete(first.ID))

		_, err := b.MissedHistory(dial(t, open(t, a.directory), unlimited))
		must(t, err)
		expect(t, b, want)
	}
}

func TestTheSnapshotsOfAFailoverCannotBeDeleted(t *testing.T) {
	r := own(t, open(t, t.TempDir()), 1)
	old := commit(t, r, "1", "manual")
	r.Committed = commit(t, r, "2", "").ID
	head := commit(t, r, "3", "")

	must(t, r.Delete(old.ID))
	if refusals := fmt.Sprint(r.Delete(r.Committed), r.Delete(head.ID)); strings.Count(refusals, "a failover") != 2 {
		t.Errorf("got %s", refusals)
	}
	expect(t, r, "live=3 3 2")
}

func TestASnapshotThatCanNeverFitEvictsNothing(t *testing.T) {
	small, large := smallHistory(t), open(t, t.TempDir())
	for range 4 {
		must(t, captureTable(t, small, ""))
	}

	err := captureBytes(t, small, 3<<20, "")
	must(t, small.Prune(10, cas.Hash{}))
	if !disk.IsFull(err) {
		t.Fatalf("taking the snapshot: %v", err)
	}
	expectIntact(t, small, 4)

	must(t, captureBytes(t, large, 3<<20, ""))
	err = small.WithRoom(func() error {
		_, err := small.Fetch(dial(t, large, unlimited), large.Head().ID)
		return err
	})
	if !disk.IsFull(err) {
		t.Fatalf("copying the snapshot: %v", err)
	}
	expectIntact(t, small, 4)
}

func TestAFullDiskThinsAProtectedHistoryOutButKeepsItsReach(t *testing.T) {
	r := smallHistory(t)
	r.Protect = true

	var ids []cas.Hash
	for _, days := range []time.Duration{9, 6, 5, 4, 3} {
		must(t, captureTable(t, r, ""))
		at := time.Now().Add(-days * day)
		must(t, os.Chtimes(r.path("snapshots", r.Head().ID.String()), at, at))
		ids = append(ids, r.Head().ID)
	}

	// A hostile owner sends snapshots for which the unprotected space is not enough.
	for range 3 {
		must(t, captureBytes(t, r, 500<<10, ""))
	}

	if r.find(ids[0]) == nil || r.find(ids[4]) == nil {
		t.Fatalf("last week's or yesterday's data is gone: %v", r.History())
	}
}
