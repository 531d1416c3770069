package filereplica

import (
	"context"
	"errors"
	"os"
	"slices"
	"time"

	"colloid.net/internal/diskbudget"
	"colloid.net/internal/ratelog"
	"colloid.net/internal/retention"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/filesnapshot"
)

// negligibleShare is the divisor of the history's floor below which evicting a volume's snapshots would not help the disk.
const negligibleShare = 100

// historyRoom returns the free bytes above the floor of old snapshots, and that floor. Both are 0 if they are unknown.
func (r *Replica) historyRoom() (room, floor int64) {
	d, err := diskbudget.Measure(r.directory)
	if err != nil {
		ratelog.Warn("cannot measure the free space for snapshots", "error", err)
		return 0, 0
	}

	floor = HistoryFloor(d, r.Store.Reserve)
	return d.Free - floor, floor
}

// HistoryFloor returns the free bytes below which a disk loses old snapshots. It keeps its distance from a reserve that host
// policy sets.
func HistoryFloor(d diskbudget.Disk, reserve int64) int64 {
	// Synchronous volumes stop at the floor itself, and would never push these snapshots out without a head start.
	floor := diskbudget.History.Of(d.Total)
	return floor + floor/16 - diskbudget.Snapshots.Of(d.Total) + disk.Reserve(d, reserve)
}

// IsShort reports whether the disk is so full that old automatic snapshots give way.
func (r *Replica) IsShort() bool {
	room, _ := r.historyRoom()
	return room < 0
}

// Hold protects the chunks of a snapshot that was fetched, but not added, until release is called.
func (r *Replica) Hold(s *filesnapshot.Snapshot) (release func()) {
	r.held = s
	return func() { r.held = nil }
}

// Evictable returns the snapshots that may give way on a full disk, in that order, and the bytes that only they take.
// Those are the automatic ones, and then those of releases. The newest, the committed one, branches, those that undo a
// restore, and any that is pinned, an anchor or of class retention.Protected stay. It returns none if they are too small to
// matter, so that a large volume does not cost the small ones their history.
func (r *Replica) Evictable() (ids []cas.Hash, bytes int64) {
	if r.Undeletable {
		return nil, 0
	}

	protected := r.protected(time.Now())
	anchors := r.latestAt(time.Now(), isAnchor)
	classes := r.classify(r.Count(), r.History().Snapshots) // Prune has limited their number
	var ofReleases, lastResort []cas.Hash
	var kept []*filesnapshot.Snapshot
	r.mutex.Lock()
	for i, s := range slices.Backward(r.snapshots) {
		isNeeded := i == 0 || s.ID == r.Committed || r.pins[s.ID] > 0
		isOperators := classes[s.ID] >= retention.Undo || r.diverged(s)
		switch {
		case isNeeded || isOperators || anchors[s.ID]:
			kept = append(kept, s)
		case protected[s.ID]:
			lastResort = append(lastResort, s.ID)
		case classes[s.ID] == retention.Release:
			ofReleases = append(ofReleases, s.ID)
		default:
			ids = append(ids, s.ID)
		}
	}
	r.mutex.Unlock()

	ids = slices.Concat(ids, ofReleases, lastResort)
	if len(ids) == 0 {
		return nil, 0
	}

	marks, err := r.mark(kept)
	if err != nil {
		ratelog.Warn("cannot free the space of any snapshot until the damage is repaired", "directory", r.directory, "error", err)
		return nil, 0
	}

	for _, id := range ids {
		// The chunks that a damaged list of files hides are freed too, but not counted.
		_ = r.chunks(r.find(id), func(h cas.Hash, _ []byte) error {
			if !marks.Has(h) {
				marks.Add(h)
				bytes += r.chunkSize(h)
			}
			return nil
		})
	}

	if _, floor := r.historyRoom(); bytes <= floor/negligibleShare {
		return nil, 0
	}
	return ids, bytes
}

// chunkSize returns 0 for a chunk that is missing.
func (r *Replica) chunkSize(h cas.Hash) int64 {
	info, err := os.Stat(r.Store.Path(h))
	if err != nil {
		return 0
	}
	return filesnapshot.WholeBlocks(info.Size())
}

// evict removes snapshots from this cell only. Cells that have the room keep theirs.
func (r *Replica) evict(ids ...cas.Hash) error {
	err := r.remove(func(s *filesnapshot.Snapshot) bool { return slices.Contains(ids, s.ID) })
	r.decline(ids...)
	r.Note("removed old automatic snapshots, because the disk is short of space")
	return err
}

// Trim removes expired bookmarks, and evicts the oldest snapshots for as long as the disk is short of space.
func (r *Replica) Trim() error {
	if err := r.Bookmarks.expire(); err != nil {
		return err
	}
	if !r.IsShort() {
		return nil
	}

	ids, _ := r.Evictable()
	for ; len(ids) > 0 && r.IsShort(); ids = ids[1:] {
		if err := r.evict(ids[0]); err != nil {
			return err
		}
	}

	return nil
}

// shortage is the error of a snapshot that did not fit on the disk.
type shortage struct {
	error
	remaining func() int64 // returns at most the bytes that are still to be stored; it may read the whole volume
}

func (s shortage) Unwrap() error { return s.error }

// withShortage lets WithRoom find out how much of a tree a failed capture has left to store.
func (r *Replica) withShortage(ctx context.Context, tree string, err error) error {
	if !disk.IsFull(err) {
		return err
	}

	return shortage{err, func() (bytes int64) {
		absent := map[cas.Hash]int64{}
		scanner := filesnapshot.NewScanner(r.Store.DryRun(absent), tree, r.Temporary())
		_, _ = scanner.Take(ctx, nil) // a scan that ends early still gives a lower bound

		for _, size := range absent {
			bytes += filesnapshot.WholeBlocks(size)
		}
		return bytes
	}}
}

// checkDownload fails if the wanted chunks of a snapshot do not fit on the disk of a directory.
func checkDownload(store *cas.Store, directory string, s *filesnapshot.Snapshot, wanted map[cas.Hash]bool) error {
	bytes, err := s.ChunkBytes(store, wanted)
	if err != nil || bytes == 0 {
		return err
	}
	if err := disk.CheckSpace(directory, bytes, store.Reserve); err != nil {
		return shortage{err, func() int64 { return bytes }}
	}
	return nil
}

// WithRoom runs work. If that fills the disk, it evicts snapshots and runs it again, as long as that can help. An
// attempt can read a whole volume, so each round evicts twice as many.
func (r *Replica) WithRoom(work func() error) error {
	for count := 1; ; count *= 2 {
		err := work()
		if !disk.IsFull(err) {
			return err
		}

		// The next backup then needs a new archive, which is better than no new snapshot.
		ids, bytes := r.Evictable()
		if len(ids) == 0 {
			hasDropped := r.Bookmarks.dropBases()
			if hasDropped {
				continue
			}
			return err
		}

		short, isKnown := errors.AsType[shortage](err)
		if isKnown && disk.IsFull(disk.CheckSpace(r.directory, short.remaining()-bytes, r.Store.Reserve)) {
			return err
		}

		if failure := r.evict(ids[:min(count, len(ids))]...); failure != nil {
			return errors.Join(err, failure)
		}
	}
}

// Count returns the number of snapshots.
func (r *Replica) Count() int {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return len(r.snapshots)
}

// Usage measures the snapshots and their disk. It may be called from any goroutine.
func (r *Replica) Usage() (*volumepb.Usage, error) {
	d, err := diskbudget.Measure(r.directory)
	if err != nil {
		return nil, err
	}

	usage := &volumepb.Usage{DiskFree: uint64(d.Free), DiskSize: uint64(d.Total)}
	err = r.Store.Each(func(h cas.Hash) error {
		usage.Snapshots += uint64(r.chunkSize(h))
		return nil
	})
	return usage, err
}

// LowerReserve lets snapshots use a part of the reserve of their disk until the next turn.
func (r *Replica) LowerReserve(d diskbudget.Disk) {
	r.Store.Reserve = min(disk.Reserve(d, r.Store.Reserve), diskbudget.Images.Of(d.Total))
}
