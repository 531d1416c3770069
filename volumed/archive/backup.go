package archive

import (
	"context"
	"errors"
	"fmt"
	"io"

	"colloid.net/internal/diskbudget"
	"colloid.net/ipc/blocks"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/holder"
	"colloid.net/volumed/replica"
	"colloid.net/volumed/snapshot"
	"colloid.net/volumed/volume"
)

// ErrInvalidDiskSize refuses a disk image whose size no volume could have.
var ErrInvalidDiskSize = errors.New("the backup has an invalid size")

// ReceiveBackup answers OPERATION_RECEIVE and OPERATION_VERIFY. exclusively runs work that changes the replica.
//
// The chain is rebuilt in a store of its own. So a slow download holds up no snapshot, and no chunk that the host happens to
// have can hide that the backup lacks it.
func ReceiveBackup(ctx context.Context, host *volume.Host, conn *volumepb.Conn, r *replica.Replica, q *volumepb.Request,
	result *volumepb.Reply, exclusively func(work func() error) error) error {
	directory := r.Temporary()
	defer disk.RemoveTemporary(directory)

	store, err := cas.Open(directory)
	if err != nil {
		return err
	}
	store.Reserve = host.Policy().Reserve

	isCheck := q.Operation == volumepb.Operation_OPERATION_VERIFY
	if isCheck {
		// A check is not worth the eviction of any snapshot.
		space, err := diskbudget.Measure(directory)
		if err != nil {
			return err
		}
		store.Reserve = replica.HistoryFloor(space, store.Reserve)
	}

	var s *snapshot.Snapshot
	if q.DiskSize == 0 {
		s, err = readFileChain(ctx, conn, r, store, q, result)
	} else {
		s, err = readDiskFiles(ctx, host, conn, r, store, q, result)
	}
	if disk.IsFull(err) {
		return errors.New("nothing was changed, because the host's disk has too little free space for the backup" + volume.SpaceRemedy)
	}
	if err != nil || isCheck {
		return err
	}
	return exclusively(func() error { return r.Bookmarks.Receive(s, store, cas.HashOf(q.Content)) })
}

// readFileChain rebuilds the backup of a snapshot volume that follows a request.
func readFileChain(ctx context.Context, conn *volumepb.Conn, r *replica.Replica, store *cas.Store, q *volumepb.Request,
	result *volumepb.Reply) (*snapshot.Snapshot, error) {
	chain := upload(conn)
	defer chain.Close()

	s, err := snapshot.ReadChain(ctx, chain, store, cas.HashOf(q.Content), func(bytes int) { r.Progress.Add(uint64(bytes)) })
	result.Verified = s.Summary().GetContent()
	result.Damaged = errors.Is(err, snapshot.ErrDamagedChain)
	if err == nil {
		_, _ = io.Copy(io.Discard, chain) // the hashes have shown that nothing is missing
	}
	return s, err
}

// readDiskFiles stores the files of the disk image that follows a request as a snapshot. mountd provides a temporary file for the
// image, and then checks and mounts it.
func readDiskFiles(ctx context.Context, host *volume.Host, conn *volumepb.Conn, r *replica.Replica, store *cas.Store, q *volumepb.Request,
	result *volumepb.Reply) (s *snapshot.Snapshot, err error) {
	if !blocks.ValidImageSize(q.DiskSize) {
		return nil, ErrInvalidDiskSize
	}

	directory := volume.MountdDirectory(host.Process.Directory)
	mountd, err := holder.Dial(directory)
	if err != nil {
		return nil, errors.New("the backup is a disk image, which only a host that allows synchronous volumes can read\n" +
			"  Run `colloid cluster policy add mountd 'sync_volumes true'`.")
	}
	defer mountd.Close()

	image, _, err := mountd.Access(holder.Request{Action: holder.Stage, Group: q.Group})
	if err != nil {
		return nil, fmt.Errorf("ask mountd for a temporary disk image: %w", err)
	}
	defer image.Close()

	if err := image.Truncate(q.DiskSize); err != nil {
		return nil, err
	}

	write := func(offset int64, data []byte) error {
		if volume.SpareSpace(directory) < int64(len(data)) {
			return disk.ErrFull
		}
		_, err := image.WriteAt(data, offset)
		return err
	}
	err = WithDiskStream(conn, result, func(stream io.Reader) error {
		_, err := blocks.Read(stream, q.DiskSize, write)
		return err
	})
	if err != nil {
		return nil, err
	}

	err = volume.Borrow(ctx, mountd, holder.Request{Action: holder.Attach}, func(root string, _ holder.Grant) (err error) {
		scanner := snapshot.NewScanner(store, root, r.Temporary())
		scanner.Progress = func(bytes int) { r.Progress.Add(uint64(bytes)) }
		s, err = scanner.TakeUnrelated(ctx)
		if err != nil {
			return err
		}
		return volume.ConfirmReads(root)
	})
	return s, err
}

// WithDiskStream passes the disk image that follows a request to read, and describes any damage in the reply.
func WithDiskStream(conn *volumepb.Conn, result *volumepb.Reply, read func(stream io.Reader) error) error {
	stream := upload(conn)
	defer stream.Close()

	err := read(stream)
	if damage, ok := errors.AsType[*blocks.DamageError](err); ok {
		result.Damaged = true
		result.Fallback = damage.Fallback
	}
	if err == nil {
		_, _ = io.Copy(io.Discard, stream) // the checksum has shown that nothing is missing
	}
	return err
}
