package filereplica

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"colloid.net/internal/ratelog"
	"colloid.net/internal/retention"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/filesnapshot"
)

// batchMax is the number of chunks in one request.
const batchMax = 1024

// Peer is a connection to another cell's replica of the same group.
type Peer struct {
	*volumepb.Conn
	Group string
	Cell  uint64
	// Synchronous selects a synchronous volume.
	Synchronous bool
}

func (p Peer) request(operation volumepb.Operation) *volumepb.Request {
	return &volumepb.Request{Operation: operation, Group: p.Group, Synchronous: p.Synchronous}
}

func (p Peer) call(operation volumepb.Operation, data []byte) (*volumepb.Reply, error) {
	request := p.request(operation)
	request.Data = data
	return p.Call(request, nil)
}

func (p Peer) header(id cas.Hash) (*filesnapshot.Snapshot, error) {
	request := p.request(volumepb.Operation_OPERATION_HEADER)
	request.Snapshot = id[:]
	reply, err := p.Call(request, nil)
	if err != nil {
		return nil, err
	}
	if cas.Sum(reply.Data) != id {
		return nil, errors.New("the peer sent the wrong snapshot")
	}

	return filesnapshot.ParseHeader(reply.Data)
}

// Serve answers a read-only request and returns the last reply. It passes the release function of a pin to hold.
func (r *Replica) Serve(conn *volumepb.Conn, q *volumepb.Request, hold func(release func())) (*volumepb.Reply, error) {
	reply := &volumepb.Reply{}
	var err error
	switch q.Operation {
	case volumepb.Operation_OPERATION_HISTORY:
		reply = r.History()
		reply.Progress = r.Progress.Load() // for an operator who waits for a copy
		if q.Usage {
			reply.Usage, err = r.Usage()
		}
	case volumepb.Operation_OPERATION_HEADER, volumepb.Operation_OPERATION_EXPORT, volumepb.Operation_OPERATION_FILES,
		volumepb.Operation_OPERATION_DIFFERENCE:
		s, release, err := r.Pin(cas.HashOf(q.Snapshot))
		if err != nil {
			return nil, err
		}
		hold(release)
		return reply, r.serveSnapshot(conn, q, s, reply)
	case volumepb.Operation_OPERATION_CHUNKS:
		buffer := new(cas.Buffer)
		for h := range slices.Chunk(q.Data, cas.HashSize) {
			data, err := r.Store.Get(cas.HashOf(h), buffer)
			if err != nil {
				ratelog.Warn("cannot read a chunk for a peer, which gets an empty reply", "volume", q.Group, "error", err)
			}

			if err := conn.Send(&volumepb.Reply{Data: data}); err != nil {
				return nil, err
			}
		}
	case volumepb.Operation_OPERATION_ROOTS:
		reply.Data, err = r.Store.Roots()
	case volumepb.Operation_OPERATION_BUCKET:
		if len(q.Data) != 1 {
			return nil, errors.New("invalid bucket")
		}
		reply.Data, err = r.Store.Bucket(q.Data[0])
	default:
		err = fmt.Errorf("unknown operation %d", q.Operation)
	}

	return reply, err
}

// ServeFiles answers OPERATION_EXPORT and OPERATION_FILES from a snapshot in a store.
func ServeFiles(conn *volumepb.Conn, q *volumepb.Request, s *filesnapshot.Snapshot, store *cas.Store) error {
	if q.Operation == volumepb.Operation_OPERATION_EXPORT {
		return s.Export(store, conn, q.Paths...)
	}
	return s.List(store, q.Paths, int(q.Depth), func(files []*volumepb.File) error { return conn.Send(&volumepb.Reply{Files: files}) })
}

func (r *Replica) serveSnapshot(conn *volumepb.Conn, q *volumepb.Request, s *filesnapshot.Snapshot, reply *volumepb.Reply) error {
	switch q.Operation {
	case volumepb.Operation_OPERATION_EXPORT, volumepb.Operation_OPERATION_FILES:
		return ServeFiles(conn, q, s, r.Store)
	case volumepb.Operation_OPERATION_DIFFERENCE:
		if len(q.Base) == 0 {
			return s.WriteIndex(r.Store, conn)
		}

		base, release, err := r.Pin(r.Bookmarks.WithContent(cas.HashOf(q.Base)))
		if err != nil {
			return err
		}
		defer release()
		return s.WriteDifference(r.Store, base, conn)
	}

	reply.Data = s.Raw
	return nil
}

// download stores chunks durably and removes them from wanted. Whatever arrived before an error is kept, so the next
// attempt resumes there.
func (r *Replica) download(peer Peer, wanted map[cas.Hash]bool) error {
	var hashes []byte
	for h := range wanted {
		hashes = append(hashes, h[:]...)
	}

	for batch := range slices.Chunk(hashes, batchMax*cas.HashSize) {
		request := peer.request(volumepb.Operation_OPERATION_CHUNKS)
		request.Data = batch
		err := peer.Download(request, func(chunk []byte) error {
			h, err := r.Store.Put(chunk)
			if err == nil && !wanted[h] {
				return errors.New("the peer sent a chunk that was not requested")
			}

			delete(wanted, h)
			r.advance(len(chunk))
			return err
		})
		if err != nil {
			return errors.Join(err, r.Store.Flush())
		}
	}

	return r.Store.Flush()
}

// missing adds the absent chunks of a snapshot to wanted. It reports whether the manifest could be read.
func (r *Replica) missing(s *filesnapshot.Snapshot, wanted map[cas.Hash]bool) (complete bool, err error) {
	complete = true
	for h := range filesnapshot.Extents(s.Manifest).Chunks() {
		if !r.Store.Has(h) {
			wanted[h], complete = true, false
		}
	}

	if !complete {
		return false, nil
	}

	return true, r.chunks(s, func(h cas.Hash, _ []byte) error {
		if !wanted[h] && !r.Store.Has(h) {
			wanted[h] = true
		}
		return nil
	})
}

// Fetch copies the missing chunks of a snapshot. They remain until the next Prune.
func (r *Replica) Fetch(peer Peer, id cas.Hash) (*filesnapshot.Snapshot, error) {
	s, err := peer.header(id)
	for complete := false; err == nil && !complete; {
		wanted := map[cas.Hash]bool{}
		complete, err = r.missing(s, wanted)
		if err == nil && complete {
			err = checkDownload(r.Store, r.directory, s, wanted)
		}
		if err == nil {
			err = r.download(peer, wanted)
		}
		if err == nil && len(wanted) > 0 {
			err = fmt.Errorf("the peer lacks %d chunks of snapshot %.12s", len(wanted), id)
		}
	}

	return s, err
}

// Follow makes a newer snapshot the head, and removes the live directory, which must be unused.
func (r *Replica) Follow(ctx context.Context, peer Peer, id cas.Hash) error {
	s, err := r.Fetch(peer, id)
	if err != nil {
		return err
	}
	if head := r.Head(); head != nil && newestFirst(s, head) >= 0 {
		return nil // the snapshot is not newer
	}
	if err := r.dropLive(ctx); err != nil {
		return err
	}

	return r.add(s)
}

// MissedHistory returns the snapshots that a peer has and this replica lacks, newest first, except the scheduled ones
// that are neither hourly nor daily. Copying them lets the history outlive its first replicas.
func (r *Replica) MissedHistory(peer Peer) (missed []cas.Hash, err error) {
	history, err := peer.call(volumepb.Operation_OPERATION_HISTORY, nil)
	if err != nil {
		return nil, fmt.Errorf("list the peer's snapshots: %w", err)
	}

	r.followDeletions(history)
	own := r.History()
	classes := r.classify(0, history.Snapshots)
	for _, summary := range history.Snapshots {
		id := cas.HashOf(summary.Id)
		wanted := !summary.Branch && (classes[id] > retention.Recent || summary.Reason != "")
		switch {
		case !wanted || r.find(id) != nil || refuses(own, id):
		case r.IsShort() && !volumepb.IsManual(summary.Reason):
			r.decline(id)
		default:
			missed = append(missed, id)
		}
	}

	return missed, nil
}

// CopyAncestor adds a peer's snapshot to the history, unless it is not an ancestor of the head.
func (r *Replica) CopyAncestor(peer Peer, id cas.Hash) error {
	if r.deleted.has(id) { // since MissedHistory listed it
		return nil
	}

	older, err := r.Fetch(peer, id)
	if err != nil {
		return err
	}
	if head := r.Head(); head == nil || !older.In(head.Lineage) || newestFirst(head, older) >= 0 {
		return nil
	}
	return r.add(older)
}

// Retire deletes the unused live directory and all ancestors of a snapshot that the peer has. Branches remain,
// and so does history that the peer has not copied, which is then reported as an error.
func (r *Replica) Retire(ctx context.Context, peer Peer, id cas.Hash) error {
	s, err := peer.header(id)
	if err != nil {
		return err
	}
	if err := r.dropLive(ctx); err != nil {
		return err
	}
	if head := r.Head(); head != nil && newestFirst(s, head) > 0 {
		return errors.New("this host has newer data than the owner")
	}

	if err := disk.WriteFile(r.path("successor"), s.Raw); err != nil {
		return err
	}

	r.mutex.Lock()
	r.successor = s
	r.mutex.Unlock()
	theirs, err := peer.call(volumepb.Operation_OPERATION_HISTORY, nil)
	if err != nil {
		return fmt.Errorf("list the peer's snapshots: %w", err)
	}

	unique := r.historyMissingFrom(theirs.Snapshots)
	maps.DeleteFunc(unique, func(id cas.Hash, _ bool) bool { return refuses(theirs, id) })
	err = r.remove(func(old *filesnapshot.Snapshot) bool {
		return !unique[old.ID] && (!r.diverged(old) || r.redundant(old))
	})
	if err == nil && len(unique) > 0 {
		err = fmt.Errorf("the owner lacks %d older snapshots, so this host keeps them until they expire", len(unique))
	}

	return err
}

// historyMissingFrom returns the snapshots of this replica, other than recent scheduled ones, that a peer would retain if
// it had them.
func (r *Replica) historyMissingFrom(theirs []*volumepb.Summary) map[cas.Hash]bool {
	missing := map[cas.Hash]bool{}
	all := slices.Clone(theirs)
	for _, s := range r.History().Snapshots {
		if !slices.ContainsFunc(theirs, func(other *volumepb.Summary) bool { return bytes.Equal(other.Id, s.Id) }) {
			all = append(all, s)
		}
	}

	// The sort is stable, so the peer's copy wins if a new owner has recorded a snapshot again.
	slices.SortStableFunc(all, func(a, b *volumepb.Summary) int { return cmp.Compare(b.Time, a.Time) })
	classes := r.classify(0, all)
	for _, s := range all {
		if classes[cas.HashOf(s.Id)] > retention.Recent && !slices.Contains(theirs, s) {
			missing[cas.HashOf(s.Id)] = true
		}
	}

	return missing
}
