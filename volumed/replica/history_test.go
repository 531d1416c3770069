package replica

import (
	"errors"
	"testing"
	"time"

	"colloid.net/ipc/volumepb"
)

func openHistory(t *testing.T) *Replica {
	r, err := OpenHistory(t.TempDir())
	must(t, err)
	return r
}

// capture adds a snapshot with a version, as an owner does from a view.
func capture(t *testing.T, r *Replica, version, reason string) {
	view := open(t, t.TempDir())
	write(t, view, version)
	must(t, r.Capture(t.Context(), view.path("live"), nil, Purpose{Reason: reason}, func() error { return nil }))
}

func TestHistoriesOfSuccessiveOwnersMerge(t *testing.T) {
	a, b := openHistory(t), openHistory(t)
	capture(t, a, "1", "manual")
	capture(t, b, "2", "") // b took over before it had copied anything
	capture(t, a, "3", "")
	capture(t, b, "4", "")
	const keep = 2

	for _, pair := range [][2]*Replica{{a, b}, {b, a}} {
		_, err := pair[0].CopyHistory(dial(t, pair[1], unlimited), keep)
		must(t, err, pair[0].PruneHistory(keep))
		expect(t, pair[0], "4 3 1")
	}

	if lacks, err := a.PeerLacks(dial(t, b, unlimited), keep); lacks || err != nil {
		t.Fatalf("the histories have not converged: %v", err)
	}
}

func TestAHistoryIsRetainedByTime(t *testing.T) {
	r := openHistory(t)
	r.HistoryHours = 7 * 24
	start := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	end := start.Add(10*day - time.Minute)

	for at := start; at.Before(end); at = at.Add(3 * time.Hour) {
		must(t, r.extend(&volumepb.Header{Time: at.UnixNano(), Files: 1}))
	}

	// A burst of snapshots must not push out the older ones.
	for i := range 20 {
		must(t, r.extend(&volumepb.Header{Time: end.UnixNano() + int64(i), Files: 1}))
	}

	must(t, r.PruneHistory(4))
	snapshots := r.History().Snapshots
	oldest := time.Unix(0, snapshots[len(snapshots)-1].Time)
	if age := end.Sub(oldest); age < 7*day || age > 8*day || len(snapshots) > 4+24+7 {
		t.Fatalf("%d snapshots reach back %v", len(snapshots), age)
	}
}

func TestAViewThatFailedIsNoSnapshot(t *testing.T) {
	r, view := openHistory(t), open(t, t.TempDir())
	write(t, view, "1")
	failure := errors.New("the device has failed")
	if err := r.Capture(t.Context(), view.path("live"), nil, Purpose{Reason: "manual"}, func() error { return failure }); err != failure || r.Head() != nil {
		t.Fatalf("got %v and the snapshot %v", err, r.Head())
	}
}

func TestAConversionOverwritesNothing(t *testing.T) {
	source := openHistory(t)
	capture(t, source, "1", "manual")
	capture(t, source, "2", "manual")
	target := own(t, open(t, t.TempDir()), 1)
	must(t, target.Fill(t.Context(), dial(t, source, unlimited), source.Head().ID))
	expect(t, target, "live=2 2 1")
	if err := target.Fill(t.Context(), dial(t, source, unlimited), source.Head().ID); err != ErrNotEmpty {
		t.Fatalf("filling a volume with data: %v", err)
	}
}
