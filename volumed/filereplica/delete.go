package filereplica

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"colloid.net/internal/ratelog"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/filesnapshot"
)

// tombstones name snapshots that must not be copied back from a peer. They are the concatenated prefixes of their IDs,
// oldest first. A value is never changed in place.
type tombstones []byte

const (
	tombstoneSize = 8
	tombstonesMax = disk.RecordMax / tombstoneSize

	fileDeleted = "deleted"
	fileEvicted = "evicted"
)

func (t tombstones) has(id cas.Hash) bool {
	for prefix := range slices.Chunk(t, tombstoneSize) {
		if bytes.Equal(prefix, id[:tombstoneSize]) {
			return true
		}
	}
	return false
}

// with adds snapshots, and drops the oldest tombstones beyond the limit.
func (t tombstones) with(ids ...cas.Hash) tombstones {
	for _, id := range ids {
		if !t.has(id) {
			t = append(slices.Clip(t), id[:tombstoneSize]...)
		}
	}
	return t[max(0, len(t)-tombstonesMax*tombstoneSize):]
}

// refuses reports whether the replica with a history would not copy a snapshot.
func refuses(history *volumepb.Reply, id cas.Hash) bool {
	return tombstones(history.Deleted).has(id) || tombstones(history.Evicted).has(id)
}

// decline records that this cell has no room for snapshots.
func (r *Replica) decline(ids ...cas.Hash) {
	r.mutex.Lock()
	r.evicted = r.evicted.with(ids...)
	r.mutex.Unlock()
	if err := disk.WriteRecord(r.path(fileEvicted), r.evicted); err != nil {
		ratelog.Warn("cannot record the evicted snapshots, so they may be copied again after a restart", "error", err)
	}
}

// checkDeletable fails for a snapshot on which a volume's data depends.
func (r *Replica) checkDeletable(s *filesnapshot.Snapshot) error {
	switch {
	case s == nil:
		return nil
	case r.diverged(s):
		return fmt.Errorf("%.12s is a branch\n  Use `colloid volumes resolve`.", s.ID)
	case s == r.snapshots[0] || s.ID == r.Committed:
		return fmt.Errorf("a failover would need snapshot %.12s\n"+
			"  Take a newer one first with `colloid volumes snapshot`.", s.ID)
	}
	return nil
}

// Delete deletes a snapshot for good, whether this cell has it or not. Peers follow when they next read the history.
func (r *Replica) Delete(id cas.Hash) error {
	if err := r.checkDeletable(r.find(id)); err != nil {
		return err
	}

	r.Bookmarks.drop(func(_ string, b bookmark) bool { return b.ID == id })

	// The files go first, because a full disk has no room for the tombstone.
	err := r.remove(func(s *filesnapshot.Snapshot) bool { return s.ID == id })
	if r.find(id) != nil {
		return fmt.Errorf("snapshot %.12s is being read by an export, a backup or another host\n"+
			"  Delete it when that has ended.", id)
	}

	r.mutex.Lock()
	r.deleted = r.deleted.with(id)
	r.mutex.Unlock()
	r.Note("deleted snapshot %.12s", id)
	return errors.Join(err, disk.WriteRecord(r.path(fileDeleted), r.deleted))
}

// followDeletions deletes the snapshots that an operator has deleted on a peer, unless peers are not trusted with that.
func (r *Replica) followDeletions(history *volumepb.Reply) {
	if r.Protect || r.Undeletable {
		return
	}

	for _, s := range r.snapshots {
		if tombstones(history.Deleted).has(s.ID) {
			_ = r.Delete(s.ID) // one that is still needed goes after a later exchange
		}
	}
}
