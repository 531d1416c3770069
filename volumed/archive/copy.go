package archive

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"colloid.net/internal/pacing"
	"colloid.net/internal/workload"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/filereplica"
	"colloid.net/volumed/volume"
)

// A synchronous volume has no chunks, so a copy from or to one travels as the archive of an export.

// Original is the snapshot of another volume that a request copies.
type Original struct {
	Summary *volumepb.Summary

	host    *volume.Host
	request *volumepb.Request
	peer    filereplica.Peer
}

// FindOriginal asks the cell that a request names for its snapshot.
func FindOriginal(ctx context.Context, host *volume.Host, q *volumepb.Request) (*Original, error) {
	o := &Original{host: host, request: q, peer: filereplica.Peer{Group: q.Source, Cell: q.Cell, Synchronous: q.SourceSynchronous}}

	history, err := o.call(ctx, volumepb.Operation_OPERATION_HISTORY, nil)
	if err != nil {
		return nil, err
	}

	i := slices.IndexFunc(history.Snapshots, func(s *volumepb.Summary) bool { return bytes.Equal(s.Id, q.Snapshot) })
	switch {
	case history.Unlisted != "":
		return nil, errors.New(history.Unlisted)
	case i < 0:
		return nil, fmt.Errorf("%w: %.6x", filereplica.ErrNoSnapshot, q.Snapshot)
	case history.Snapshots[i].Untrusted:
		return nil, volume.ErrUntrusted
	}

	o.Summary = history.Snapshots[i]
	return o, nil
}

func (o *Original) call(ctx context.Context, operation volumepb.Operation, each func(*volumepb.Reply) error) (last *volumepb.Reply, err error) {
	request := &volumepb.Request{Operation: operation, Group: o.peer.Group, Synchronous: o.peer.Synchronous, Snapshot: o.request.Snapshot}
	timeout := volume.PeerTimeout
	if operation == volumepb.Operation_OPERATION_EXPORT {
		timeout = volume.AccessTimeout // the peer may have to mount a snapshot with a long history
	}

	err = o.host.WithSlowPeer(ctx, o.peer, timeout, func(peer filereplica.Peer) (err error) {
		last, err = peer.Call(request, each)
		return err
	})
	return last, err
}

// Footprint returns about the bytes and the inodes that the files need.
func (o *Original) Footprint() (size, inodes int64) {
	const filesMax = 1 << 32
	return int64(min(o.Summary.Bytes, SizeMax)), int64(min(o.Summary.Files, filesMax))
}

// paced slows the copy of a rehearsal like a scheduled backup, because the original is in use and nobody is waiting.
func (o *Original) paced(ctx context.Context, w io.Writer) io.Writer {
	if !workload.IsNameOfRehearsal(o.request.Project) {
		return w
	}
	return pacing.Writer{To: w, Rest: pacing.Begin(ctx, func(worked time.Duration) time.Duration { return 2 * worked })}
}

// Unpack writes the files to the new directory tree, and leaves reserve bytes free. r gets the progress and the notes.
func (o *Original) Unpack(ctx context.Context, tree string, r *filereplica.Replica, reserve int64) error {
	var omitted string
	dropped, err := UnpackExport(tree, r, reserve, func(w io.Writer) error {
		w = o.paced(ctx, w)
		last, err := o.call(ctx, volumepb.Operation_OPERATION_EXPORT, func(piece *volumepb.Reply) error {
			_, err := w.Write(piece.Data)
			return err
		})
		if last.GetUntrusted() {
			return volume.ErrUntrusted
		}

		for _, note := range last.GetNotes() {
			omitted = fmt.Sprintf("%.2000s", note.Text)
		}
		return err
	})
	if err != nil {
		return err
	}

	dropped = joinNotes(omitted, dropped)
	if dropped != "" {
		r.NoteIncomplete(dropped)
	}
	return ArrangeTree(tree, o.request)
}
