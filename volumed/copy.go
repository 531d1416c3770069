package volumed

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/replica"
	"colloid.net/volumed/snapshot"
)

// A synchronous volume has no chunks, so a copy from or to one travels as the archive of an export.

var errUntrusted = errors.New("the snapshot may have wrong data, because its volume was damaged\n" +
	"  Export it, and check its files.")

// original is the snapshot of another volume that a request copies.
type original struct {
	daemon  *Daemon
	request *volumepb.Request
	peer    replica.Peer
	summary *volumepb.Summary
}

// findOriginal asks the cell that a request names for its snapshot.
func (d *Daemon) findOriginal(ctx context.Context, q *volumepb.Request) (*original, error) {
	o := &original{daemon: d, request: q, peer: replica.Peer{Group: q.Source, Cell: q.Cell, Synchronous: q.SourceSynchronous}}

	history, err := o.call(ctx, volumepb.Operation_OPERATION_HISTORY, nil)
	if err != nil {
		return nil, err
	}

	i := slices.IndexFunc(history.Snapshots, func(s *volumepb.Summary) bool { return bytes.Equal(s.Id, q.Snapshot) })
	switch {
	case history.Unlisted != "":
		return nil, errors.New(history.Unlisted)
	case i < 0:
		return nil, fmt.Errorf("%w: %.6x", replica.ErrNoSnapshot, q.Snapshot)
	case history.Snapshots[i].Untrusted:
		return nil, errUntrusted
	}

	o.summary = history.Snapshots[i]
	return o, nil
}

func (o *original) call(ctx context.Context, operation volumepb.Operation, each func(*volumepb.Reply) error) (last *volumepb.Reply, err error) {
	request := &volumepb.Request{Operation: operation, Group: o.peer.Group, Synchronous: o.peer.Synchronous, Snapshot: o.request.Snapshot}
	timeout := peerTimeout
	if operation == volumepb.Operation_OPERATION_EXPORT {
		timeout = accessTimeout // the peer may have to mount a snapshot with a long history
	}

	err = o.daemon.withSlowPeer(ctx, o.peer, timeout, func(peer replica.Peer) (err error) {
		last, err = peer.Call(request, each)
		return err
	})
	return last, err
}

// footprint returns about the bytes and the inodes that the files need.
func (o *original) footprint() (size, inodes int64) {
	const filesMax = 1 << 32
	return int64(min(o.summary.Bytes, archiveMax)), int64(min(o.summary.Files, filesMax))
}

// unpack writes the files to the new directory tree, and leaves reserve bytes free. r gets the progress and the notes.
func (o *original) unpack(ctx context.Context, tree string, r *replica.Replica, reserve int64) error {
	var omitted string
	dropped, err := unpackExport(tree, r, reserve, func(w io.Writer) error {
		last, err := o.call(ctx, volumepb.Operation_OPERATION_EXPORT, func(piece *volumepb.Reply) error {
			_, err := w.Write(piece.Data)
			return err
		})
		if last.GetUntrusted() {
			return errUntrusted
		}

		for _, note := range last.GetNotes() {
			omitted = fmt.Sprintf("%.300s", note.Text)
		}
		return err
	})
	if err != nil {
		return err
	}

	dropped = cmp.Or(dropped, omitted)
	if dropped != "" {
		r.NoteIncomplete(dropped)
	}
	return arrangeTree(tree, o.request)
}

// progressWriter counts the bytes that are written to it.
type progressWriter struct{ replica *replica.Replica }

func (w progressWriter) Write(p []byte) (int, error) {
	w.replica.Progress.Add(uint64(len(p)))
	return len(p), nil
}

// unpackExport is like unpackArchive for the archive that export writes.
func unpackExport(tree string, r *replica.Replica, reserve int64, export func(io.Writer) error) (dropped string, err error) {
	archive, feed := io.Pipe()
	omitted := make(chan string, 1)
	go func() {
		defer close(omitted)

		err := export(io.MultiWriter(feed, progressWriter{r}))
		if omissions, ok := errors.AsType[*snapshot.Omissions](err); ok {
			omitted <- omissions.Error()
			err = nil
		}
		feed.CloseWithError(err)
	}()

	dropped, err = unpackArchive(archive, tree, reserve)
	archive.Close()
	return cmp.Or(dropped, <-omitted), err
}

// isCopyOfSync reports whether a request gives a snapshot volume the data of a synchronous one.
func isCopyOfSync(q *volumepb.Request) bool { return q.Source != "" && q.SourceSynchronous }

// findOriginal is like Daemon.findOriginal, but also checks that the disk can hold the files.
func (w *worker) findOriginal(ctx context.Context, q *volumepb.Request, result *volumepb.Reply) (*original, error) {
	o, err := w.daemon.findOriginal(ctx, q)
	if err != nil {
		return nil, err
	}

	result.Found = true
	result.Result = o.summary
	size, _ := o.footprint()
	return o, w.withRoom(size, func() error { return nil })
}

// copyFromSync replaces the files with those of a synchronous volume's snapshot.
func (w *worker) copyFromSync(ctx context.Context, q *volumepb.Request) error {
	o, err := w.findOriginal(ctx, q, &volumepb.Reply{})
	if err != nil {
		return err
	}

	tree := w.replica.Temporary()
	defer disk.RemoveTemporary(tree)

	size, _ := o.footprint()
	err = w.withRoom(size, func() error {
		if err := disk.RemoveAll(tree); err != nil {
			return err
		}
		return o.unpack(ctx, tree, w.replica, w.replica.Store.Reserve)
	})
	if err != nil {
		return err
	}
	return w.replace(ctx, tree, undoReasonOf(q), labelOf(q))
}
