package replica

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"colloid.net/internal/retention"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/holder"
	"colloid.net/volumed/snapshot"
)

// OpenHistory opens or creates the snapshots of a synchronous volume. They have no live directory.
//
// Such a volume never has two writers, so its snapshots need no owner and have no branches. All of them belong to one
// span, and are numbered by the time at which they were taken. Cells can therefore merge their snapshots in any order.
func OpenHistory(directory string) (*Replica, error) {
	r, err := Open(directory)
	if err != nil {
		return nil, err
	}
	r.isHistory = true
	r.writer = 0
	return r, nil
}

// Capture adds a snapshot of a tree that nothing writes to, unless it is automatic and nothing has changed. confirm must
// report whether everything that was read from the tree was correct.
// With the versions of a view, it reads only what has changed.
func (r *Replica) Capture(ctx context.Context, tree string, versions *holder.Versions, why Purpose, confirm func() error) error {
	scanner := r.Blocks.scannerOf(tree, versions)
	c, err := scanner.Take(ctx, nil)
	if err == nil {
		err = confirm()
	}
	if err != nil {
		return r.withShortage(ctx, tree, err)
	}

	if scanner.Blocks != nil {
		defer r.Blocks.save(scanner.Blocks) // the snapshot has the first claim to the disk
	}
	if head := r.Head(); volumepb.IsAutomatic(why.Reason) && head != nil && bytes.Equal(head.Manifest, c.Manifest) {
		return nil
	}

	return r.extend(&volumepb.Header{Time: c.Time.UnixNano(), Bytes: c.Bytes, Files: c.Files, Manifest: c.Manifest,
		Reason: why.Reason, Label: why.Label})
}

// retained returns the snapshots in some lists that have not expired. The result does not depend on the cell, so no cell
// copies a snapshot that it would delete again. A keep of 0 retains everything.
func (r *Replica) retained(keep int, lists ...[]*volumepb.Summary) map[cas.Hash]bool {
	all := slices.Concat(lists...)
	slices.SortFunc(all, func(a, b *volumepb.Summary) int {
		return cmp.Or(cmp.Compare(b.Number, a.Number), bytes.Compare(a.Id, b.Id))
	})
	all = slices.CompactFunc(all, func(a, b *volumepb.Summary) bool { return bytes.Equal(a.Id, b.Id) })

	retained := map[cas.Hash]bool{}
	for id, class := range r.classify(keep, all) {
		if class != retention.Expired || keep == 0 {
			retained[id] = true
		}
	}
	return retained
}

// PruneHistory is like Prune for a replica from OpenHistory.
func (r *Replica) PruneHistory(keep int) error {
	retained := r.retained(keep, r.History().Snapshots)
	protected := r.protected(time.Now())
	return r.remove(func(s *snapshot.Snapshot) bool { return !retained[s.ID] && !protected[s.ID] })
}

// compare returns the snapshots worth keeping that only a peer has, newest first, and whether the peer lacks any.
func (r *Replica) compare(peer Peer, keep int) (missing []*volumepb.Summary, peerLacks bool, err error) {
	reply, err := peer.call(volumepb.Operation_OPERATION_HISTORY, nil)
	if err != nil {
		return nil, false, err
	}

	r.followDeletions(reply)
	own := r.History()
	theirs := slices.DeleteFunc(reply.Snapshots, func(s *volumepb.Summary) bool { return r.deleted.has(cas.HashOf(s.Id)) })

	wanted := r.retained(keep, own.Snapshots, theirs)
	for _, summary := range theirs {
		id := cas.HashOf(summary.Id)
		if wanted[id] && r.find(id) == nil && !refuses(own, id) {
			missing = append(missing, summary)
		}
		delete(wanted, id)
	}

	maps.DeleteFunc(wanted, func(id cas.Hash, _ bool) bool { return refuses(reply, id) })
	return missing, len(wanted) > 0, nil
}

// PeerLacks reports whether this replica has a snapshot that a peer lacks and would keep.
func (r *Replica) PeerLacks(peer Peer, keep int) (bool, error) {
	_, peerLacks, err := r.compare(peer, keep)
	return peerLacks, err
}

// CopyHistory copies the snapshots that a peer has and that PruneHistory would keep. It also returns the result of
// PeerLacks.
func (r *Replica) CopyHistory(peer Peer, keep int) (peerLacks bool, err error) {
	missing, peerLacks, err := r.compare(peer, keep)
	for _, summary := range missing {
		id := cas.HashOf(summary.Id)
		isOptional := !volumepb.IsManual(summary.Reason) && summary.Number < r.Head().Summary().GetNumber()
		if isOptional && r.IsShort() {
			r.decline(id)
			continue
		}

		// A full disk leaves replies in the stream, so it ends the exchange.
		failure := r.CopySnapshot(peer, id)
		if disk.IsFull(failure) && isOptional {
			r.decline(id)
			return peerLacks, cmp.Or(r.PruneHistory(keep), errDeclined)
		}
		if disk.IsFull(failure) {
			return peerLacks, failure
		}

		// A snapshot that the peer cannot provide must not hold up the older ones.
		err = cmp.Or(err, failure)
	}

	return peerLacks, err
}

// errDeclined is not disk.ErrFull, because no newer snapshot should be evicted for an older one.
var errDeclined = errors.New("the disk has no room for an old snapshot")

// CopySnapshot adds a peer's snapshot to a history, or completes it.
func (r *Replica) CopySnapshot(peer Peer, id cas.Hash) error {
	s, err := r.Fetch(peer, id)
	if err != nil || r.find(id) != nil {
		return err
	}

	isUnowned := s.Epoch == 0 && s.Cell == 0 && s.Span().Writer == 0
	if !isUnowned || len(s.Lineage) != 1 || s.Span().Last > math.MaxInt64 {
		return fmt.Errorf("snapshot %.12s is not one of a synchronous volume", id)
	}

	return r.add(s)
}

// Repeat records the files of a snapshot again as the head, and as those of a time in Unix nanoseconds.
func (r *Replica) Repeat(s *snapshot.Snapshot, time int64, why Purpose) error {
	return r.extend(&volumepb.Header{Time: time, Bytes: s.Bytes, Files: s.Files, Manifest: s.Manifest, Reason: why.Reason,
		Label: why.Label})
}

// ErrNotEmpty is returned for a conversion into a volume that has data.
var ErrNotEmpty = errors.New("the new volume is not empty")

// Adopt records a peer's snapshots as this replica's own, oldest first, up to and including last. That one is the head
// afterwards. The peer has a volume of the other kind.
func (r *Replica) Adopt(peer Peer, last cas.Hash) error {
	reply, err := peer.call(volumepb.Operation_OPERATION_HISTORY, nil)
	if err != nil {
		return err
	}

	for _, summary := range slices.Backward(reply.Snapshots) {
		id := cas.HashOf(summary.Id)
		if id != last && (summary.Branch || !summary.Used) {
			continue
		}

		s, err := r.Fetch(peer, id)
		if err != nil && id != last && peer.hasDropped(id) {
			continue // it has expired in the meantime
		}
		if err == nil && id == last {
			err = r.checkRestorable(s)
		}
		if err == nil {
			err = r.Repeat(s, s.Time, Purpose{s.Reason, s.Label})
		}

		if err != nil || id == last {
			return err
		}
	}

	return fmt.Errorf("%w: %.12s", ErrNoSnapshot, last)
}

// checkRestorable fails if a conversion, which deletes its source, would lose a part of a snapshot.
func (r *Replica) checkRestorable(s *snapshot.Snapshot) error {
	lost, err := s.Unrestorable(r.Store)
	if err == nil && lost != "" {
		return fmt.Errorf("a conversion would drop %s: remove them first", lost)
	}
	return err
}

// NoteDropped records what restoring a snapshot has left out, if anything.
func (r *Replica) NoteDropped(s *snapshot.Snapshot) {
	// The restore has just read the same list of files.
	if lost, _ := s.Unrestorable(r.Store); lost != "" {
		r.NoteIncomplete(lost)
	}
}

// Fill replaces an unused live directory, which must be empty, with the data of a peer of the other kind. See Adopt.
func (r *Replica) Fill(ctx context.Context, peer Peer, last cas.Hash) error {
	if snapshot.HasData(r.path("live")) {
		return ErrNotEmpty
	}
	if err := r.Adopt(peer, last); err != nil {
		return err
	}
	if err := r.Stage(ctx, r.Head()); err != nil {
		return err
	}

	return r.install(r.TakeStaged())
}

// hasDropped reports whether the peer answers with a history that lacks a snapshot.
func (p Peer) hasDropped(id cas.Hash) bool {
	reply, err := p.call(volumepb.Operation_OPERATION_HISTORY, nil)
	if err != nil {
		return false
	}

	for _, summary := range reply.Snapshots {
		if cas.HashOf(summary.Id) == id {
			return false
		}
	}

	// An empty list may be a late reply to the request that failed.
	return len(reply.Snapshots) > 0
}
