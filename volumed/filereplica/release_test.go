package filereplica

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"colloid.net/internal/retention"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
)

func endOf(release uint32, isGood bool) Purpose {
	return Purpose{Reason: volumepb.ReasonBeforeRelease, Label: &volumepb.Label{Id: fmt.Sprint(release + 1), Release: release, Good: isGood}}
}

func releasesIn(r *Replica) (releases []uint32) {
	for _, s := range r.History().Snapshots {
		if s.Label != nil {
			releases = append(releases, s.Label.Release)
		}
	}
	return releases
}

func TestRetainedReleasesKeepTheirSnapshotsForAWeek(t *testing.T) {
	r := own(t, open(t, t.TempDir()), 1)
	prune := func() error { return r.Prune(1, cas.Hash{}) }
	now := time.Now()
	add := func(after time.Duration, why Purpose) {
		now = now.Add(after)
		must(t, r.extend(&volumepb.Header{Time: now.UnixNano(), Files: 1, Reason: why.Reason, Label: why.Label}), prune())
	}

	for release := range uint32(12) {
		add(time.Minute, endOf(release+1, release < 2))
		add(time.Minute, Purpose{})
	}

	add(6*day, Purpose{})
	if got, want := releasesIn(r), []uint32{12, 11, 10, 9, 8, 7, 6, 5, 2}; !slices.Equal(got, want) || len(want) != api.ReleasesRetained+1 {
		t.Errorf("kept the snapshots of the releases %v, want %v", got, want)
	}
	if add(day, Purpose{}); len(releasesIn(r)) > 0 {
		t.Errorf("after a week, kept those of %v", releasesIn(r))
	}
}

// Otherwise a restore to a time shortly after another restore would bring back the data that it had discarded.
func TestRestoredDataIsKeptAsLongAsTheDataThatItReplaced(t *testing.T) {
	r := own(t, open(t, t.TempDir()), 1)
	prune := func() error { return r.Prune(1, cas.Hash{}) }
	for _, reason := range []string{volumepb.ReasonBeforeRestore, volumepb.ReasonAfterRestore, "", ""} {
		must(t, r.extend(&volumepb.Header{Time: time.Now().UnixNano(), Files: 1, Reason: reason}), prune())
	}

	isResult := func(s *volumepb.Summary) bool { return s.Reason == volumepb.ReasonAfterRestore }
	if snapshots := r.History().Snapshots; !slices.ContainsFunc(snapshots, isResult) {
		t.Errorf("kept only %v", snapshots)
	}
}

func TestFrequentSnapshotsLastTwoHours(t *testing.T) {
	r := open(t, t.TempDir())
	r.HistoryHours = 24
	end := time.Date(2030, 1, 1, 3, 55, 0, 0, time.UTC)

	var all []*volumepb.Summary
	for i := range 4 * 12 {
		id := volumepb.SnapshotID(uint64(i))
		all = append(all, &volumepb.Summary{Id: id, Content: id, Time: end.Add(-time.Duration(i) * 5 * time.Minute).UnixNano(), Used: true})
	}

	classes := r.classify(4, all)
	maps.DeleteFunc(classes, func(_ cas.Hash, class retention.Class) bool { return class == retention.Expired })
	if len(classes) != 2*12+2 {
		t.Errorf("kept %d snapshots, want all of two hours and one of each earlier hour", len(classes))
	}
}

func TestTheLastGoodReleaseIsNeverEvicted(t *testing.T) {
	r := smallHistory(t)
	var ids []cas.Hash
	for _, why := range []Purpose{endOf(1, true), endOf(2, true), endOf(3, false), {}, {}} {
		must(t, captureFor(t, r, 100<<10, why))
		ids = append(ids, r.Head().ID)
	}

	if got, _ := r.Evictable(); !slices.Equal(got, []cas.Hash{ids[3], ids[0], ids[2]}) {
		t.Errorf("the order of eviction is %.4s, of %.4s", got, ids)
	}
}

func TestABackupsBaseOutlivesTheHistory(t *testing.T) {
	r := own(t, open(t, t.TempDir()), 1)
	uploaded := commit(t, r, "1", "")
	r.Bookmarks.SetBackup(1, uploaded, cas.Hash{})

	// Each upload fails, and volumed restarts.
	for _, version := range []string{"2", "3", "4"} {
		next := commit(t, r, version, "")
		must(t, r.Prune(1, cas.Hash{}))
		r = open(t, r.directory)
		if !r.Bookmarks.SetBackup(1, next, uploaded.Content()) {
			t.Fatalf("the base is gone at version %s", version)
		}
		must(t, uploaded.Verify(t.Context(), r.Store))
	}

	expect(t, r, "live=4 4")
}
