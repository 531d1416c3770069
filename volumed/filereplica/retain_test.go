package filereplica

import (
	"fmt"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
)

// commitAt adds a scheduled snapshot with the given time, and prunes.
func commitAt(t *testing.T, r *Replica, version string, at time.Time) {
	write(t, r, version)
	c, err := r.scanner.Take(t.Context(), nil)
	must(t, err)
	must(t, r.extend(&volumepb.Header{Time: at.UnixNano(), Files: c.Files, Manifest: c.Manifest}), r.Prune(2, cas.Hash{}))
}

func TestCrashLoopDoesNotFlushSnapshots(t *testing.T) {
	r := own(t, open(t, t.TempDir()), 1)
	commit(t, r, "older", "")
	commit(t, r, "good", "")
	for n := range 8 {
		commit(t, r, fmt.Sprint("crash", n), volumepb.ReasonExit)
		must(t, r.Prune(2, cas.Hash{}))
	}
	expect(t, r, "live=crash7 crash7 crash6 good older")
}

func TestHistoryIsKeptByTimeAndFollowsTheVolume(t *testing.T) {
	r := own(t, open(t, t.TempDir()), 1)
	r.HistoryHours = 2
	midnight := time.Now().Truncate(day)
	for _, clock := range []string{"1h", "1h50m", "2h", "2h50m", "3h", "3h50m", "4h", "4h1m", "4h2m", "4h3m"} {
		offset, _ := time.ParseDuration(clock)
		commitAt(t, r, clock, midnight.Add(offset))
	}

	expect(t, r, "live=4h3m 4h3m 4h2m 3h50m 3h 2h50m")

	added := open(t, t.TempDir())
	added.HistoryHours = r.HistoryHours
	follow(t, added, r)
	must(t, added.Prune(2, cas.Hash{}))
	expect(t, added, "4h3m 3h50m 2h50m")

	commitAt(t, r, "jump", midnight.AddDate(1, 0, 0))
	expect(t, r, "live=jump jump 4h3m 3h50m")
}

// Databases preallocate their files. Reading such a file makes ext4 and XFS report its unwritten part as data.
func TestHandOverLeavesNoBranch(t *testing.T) {
	directory := t.TempDir()
	old := own(t, open(t, directory), 1)
	write(t, old, "1")
	file, err := os.Create(old.path("live/data/log"))
	must(t, err, unix.Fallocate(int(file.Fd()), 0, 0, 1<<20), file.Close())
	final := commit(t, old, "1", "")
	must(t, old.Seal())

	successor := open(t, t.TempDir())
	must(t, successor.Follow(t.Context(), dial(t, old, 1<<30), final.ID))
	commit(t, own(t, successor, 2), "2", "")

	_, err = os.ReadFile(old.path("live/data/log"))
	old = open(t, directory) // as after a reboot
	must(t, err, old.Follow(t.Context(), dial(t, successor, 1<<30), successor.Head().ID))
	expect(t, old, "2 1")
}

func TestRetiringReplicaKeepsHistoryThatTheOwnerLacks(t *testing.T) {
	old := own(t, open(t, t.TempDir()), 1)
	old.HistoryHours = 24
	for hour := range 3 {
		commitAt(t, old, fmt.Sprint(hour), time.Now().Add(time.Duration(hour-3)*time.Hour))
	}

	successor := open(t, t.TempDir()) // it copies no history, as if its disk were too small
	must(t, successor.Follow(t.Context(), dial(t, old, 1<<30), old.Head().ID))
	own(t, successor, 2)
	if err := old.Retire(t.Context(), dial(t, successor, 1<<30), successor.Head().ID); err == nil {
		t.Error("the missing history was not reported")
	}

	expect(t, old, "1 0")
}

func TestRestoresEvictNeitherManualSnapshotsNorTheFirstUndoPoint(t *testing.T) {
	r := own(t, open(t, t.TempDir()), 1)
	prune := func() error { return r.Prune(2, cas.Hash{}) }
	add := func(reason string) cas.Hash {
		must(t, r.extend(&volumepb.Header{Time: time.Now().UnixNano(), Files: 1, Reason: reason}), prune())
		return r.Head().ID
	}

	manual, first := add(volumepb.ReasonManual), add(volumepb.ReasonBeforeRestore)
	for range 9 {
		add(volumepb.ReasonBeforeRestore)
		add(volumepb.ReasonAfterRestore)
	}

	if r.find(manual) == nil || r.find(first) == nil {
		t.Errorf("kept the manual snapshot: %t; kept the newest real data: %t", r.find(manual) != nil, r.find(first) != nil)
	}
}

func TestNewReplicaCopiesExitSnapshots(t *testing.T) {
	r, added := own(t, open(t, t.TempDir()), 1), open(t, t.TempDir())
	commit(t, r, "exit", volumepb.ReasonExit)
	commit(t, r, "head", "")
	follow(t, added, r)
	expect(t, added, "head exit")
}
