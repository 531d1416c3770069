package filereplica

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"time"

	"colloid.net/internal/retention"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/filesnapshot"
)

// diverged reports whether s is not an ancestor of the newest known snapshot.
func (r *Replica) diverged(s *filesnapshot.Snapshot) bool {
	newest := r.snapshots[0]
	if r.successor != nil && newestFirst(r.successor, newest) <= 0 {
		newest = r.successor
	}
	return !s.In(newest.Lineage)
}

// tip reports whether s is the last snapshot of a branch.
func (r *Replica) tip(s *filesnapshot.Snapshot) bool {
	return r.diverged(s) && !slices.ContainsFunc(r.snapshots, func(other *filesnapshot.Snapshot) bool {
		return other != s && s.In(other.Lineage)
	})
}

// redundant reports whether a diverged snapshot never held data, or only repeats an ancestor of the head.
func (r *Replica) redundant(s *filesnapshot.Snapshot) bool {
	return !s.Used || slices.ContainsFunc(r.snapshots, func(other *filesnapshot.Snapshot) bool {
		return !r.diverged(other) && s.Time == other.Time && bytes.Equal(other.Manifest, s.Manifest)
	})
}

// History returns the ancestors of the head and the last snapshot of each branch, newest first, and the notes.
func (r *Replica) History() *volumepb.Reply {
	r.mutex.Lock()
	defer r.mutex.Unlock()

	history := &volumepb.Reply{Notes: slices.Clone(r.notes), Deleted: r.deleted, Evicted: r.evicted}
	for _, s := range r.snapshots {
		summary := s.Summary()
		summary.Branch = r.tip(s)
		summary.Round, summary.Until = r.validity[s.ID].round, r.validity[s.ID].until
		if summary.Branch || !r.diverged(s) {
			history.Snapshots = append(history.Snapshots, summary)
		}
	}

	return history
}

// Prune deletes the snapshots that have expired, and unreferenced chunks. keep is retention.Policy.Keep. Branches and the
// committed snapshot always stay.
func (r *Replica) Prune(keep int, committed cas.Hash) error {
	protected := r.protected(time.Now())
	classes := r.classify(keep, r.History().Snapshots)

	return r.remove(func(s *filesnapshot.Snapshot) bool {
		if protected[s.ID] {
			return false
		}
		if r.diverged(s) {
			return r.redundant(s)
		}
		return classes[s.ID] == retention.Expired && s.ID != committed
	})
}

// classify applies the volume's retention to snapshots, which are given newest first. It leaves out branches.
func (r *Replica) classify(keep int, summaries []*volumepb.Summary) map[cas.Hash]retention.Class {
	summaries = slices.DeleteFunc(slices.Clone(summaries), (*volumepb.Summary).GetBranch)

	snapshots := make([]retention.Snapshot, len(summaries))
	for i, s := range summaries {
		snapshots[i] = retention.Snapshot{Time: time.Unix(0, s.Time), Kind: retention.KindOf(s.Reason), IsGood: s.Label.GetGood(), IsEmpty: !s.Used}

		// The new owner of a snapshot volume records its predecessor's last snapshot again.
		if i > 0 {
			newer := summaries[i-1]
			snapshots[i].IsRepeated = newer.Reason != volumepb.ReasonExit && bytes.Equal(newer.Content, s.Content)
		}
	}

	policy := retention.Policy{Keep: keep, Hours: r.HistoryHours}
	classes := map[cas.Hash]retention.Class{}
	for i, class := range policy.Classify(snapshots) {
		classes[cas.HashOf(summaries[i].Id)] = class
	}
	return classes
}

// ProtectFor is how far back Protect reaches.
const ProtectFor = 7 * day

const day = 24 * time.Hour

// protected returns the snapshot that was the latest at each full hour of the last day and at each midnight (UTC) of
// the last week.
func (r *Replica) protected(now time.Time) map[cas.Hash]bool {
	return r.latestAt(now, func(hour time.Time, age time.Duration) bool { return age <= day || isMidnight(hour) })
}

// isAnchor selects those of the protected snapshots that even a full disk keeps: the ones of the last two midnights and
// of a week ago. A hostile owner that fills the disk can thin the history out, but not shorten it.
func isAnchor(hour time.Time, age time.Duration) bool {
	return isMidnight(hour) && (age < 2*day || age >= ProtectFor)
}

func isMidnight(t time.Time) bool { return t.Equal(t.Truncate(day)) }

// latestAt returns the snapshot that was the latest at each selected full hour of the last week, or else the first one.
// It uses the times of arrival, because a peer chooses those in the headers. Without Protect it returns none.
func (r *Replica) latestAt(now time.Time, selected func(hour time.Time, age time.Duration) bool) map[cas.Hash]bool {
	if !r.Protect {
		return nil
	}

	var ids []cas.Hash
	arrived, keep := map[cas.Hash]time.Time{}, map[cas.Hash]bool{}
	for _, s := range slices.Backward(r.snapshots) {
		if info, err := os.Stat(r.path("snapshots", s.ID.String())); err == nil && s.Used {
			ids, arrived[s.ID] = append(ids, s.ID), info.ModTime()
		}
	}

	slices.SortStableFunc(ids, func(a, b cas.Hash) int { return arrived[a].Compare(arrived[b]) })
	for at := now.Truncate(time.Hour); now.Sub(at) < ProtectFor+day && len(ids) > 0; at = at.Add(-time.Hour) {
		for len(ids) > 1 && arrived[ids[len(ids)-1]].After(at) {
			ids = ids[:len(ids)-1]
		}
		if selected(at, now.Sub(at)) {
			keep[ids[len(ids)-1]] = true
		}
	}

	return keep
}

// Discard deletes the branch that ends with a snapshot.
func (r *Replica) Discard(id cas.Hash) error {
	tip := r.find(id)
	if tip == nil {
		return nil
	}
	if !r.tip(tip) {
		return fmt.Errorf("%.12s is not a branch on this host", id)
	}
	if err := r.remove(func(s *filesnapshot.Snapshot) bool { return r.diverged(s) && s.In(tip.Lineage) }); err != nil {
		return err
	}

	if r.find(id) != nil {
		return fmt.Errorf("branch %.12s is being read by an export or a restore\n  Delete it when that has ended.", id)
	}

	r.Note("deleted branch %.12s", id)
	return nil
}

// remove deletes the selected snapshots, unless they are pinned, and then collects garbage.
func (r *Replica) remove(selected func(*filesnapshot.Snapshot) bool) error {
	r.mutex.Lock()
	r.snapshots = slices.DeleteFunc(slices.Clone(r.snapshots), func(s *filesnapshot.Snapshot) bool {
		return selected(s) && r.pins[s.ID] == 0
	})
	r.mutex.Unlock()

	entries, err := os.ReadDir(r.path("snapshots"))
	if err != nil {
		return err
	}

	for _, entry := range entries {
		retained := func(s *filesnapshot.Snapshot) bool { return s.ID.String() == entry.Name() }
		if !slices.ContainsFunc(r.snapshots, retained) {
			if err := disk.RemoveAll(r.path("snapshots", entry.Name())); err != nil {
				return err
			}
		}
	}

	// The headers must be gone for good before their chunks are.
	if err := disk.Sync(r.path("snapshots")); err != nil {
		return err
	}

	marks, err := r.mark(r.snapshots)
	if err != nil {
		return err
	}

	return r.Store.Sweep(marks)
}

// mark returns the chunks that some snapshots, the held one, the bookmarks or the scanner refer to.
func (r *Replica) mark(snapshots []*filesnapshot.Snapshot) (cas.Marks, error) {
	if r.held != nil {
		snapshots = append(slices.Clip(snapshots), r.held)
	}

	marks := cas.Marks{}
	r.scanner.Mark(marks)
	r.Bookmarks.mark(marks)
	for _, s := range snapshots {
		if err := r.chunks(s, func(h cas.Hash, _ []byte) error { marks.Add(h); return nil }); err != nil {
			return nil, fmt.Errorf("collect garbage: snapshot %.12s: %w", s.ID, err)
		}
	}

	return marks, nil
}

// chunks visits the chunks of a snapshot's manifest, with a nil path, and then those of its files.
func (r *Replica) chunks(s *filesnapshot.Snapshot, visit func(h cas.Hash, path []byte) error) error {
	each := func(e *volumepb.Entry) error {
		for h := range filesnapshot.Extents(e.Extents).Chunks() {
			if err := visit(h, e.Path); err != nil {
				return err
			}
		}
		return nil
	}
	if err := each(&volumepb.Entry{Extents: s.Manifest}); err != nil {
		return err
	}

	return s.Walk(r.Store, each)
}
