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
	"colloid.net/volumed/filereplica"
	"colloid.net/volumed/filesnapshot"
	"colloid.net/volumed/holder"
	"colloid.net/volumed/volume"
)

// ErrInvalidDiskSize refuses a disk image whose size no volume could have.
var ErrInvalidDiskSize = errors.New("the backup has an invalid size")

// Receive answers OPERATION_RECEIVE. exclusively runs work that changes the replica.
func (d Download) Receive(ctx context.Context, exclusively func(work func() error) error) error {
	return d.withStore(mayEvictSnapshots, func(store *cas.Store) error {
		read := d.readDiskFiles
		if d.Request.DiskSize == 0 {
			read = d.readFileChain
		}

		s, err := read(ctx, store)
		if err != nil {
			return err
		}
		return exclusively(func() error { return d.Replica.Bookmarks.Receive(s, store, cas.HashOf(d.Request.Content)) })
	})
}

// Verify answers OPERATION_VERIFY. Its chain comes from conn, and not by a transfer.
func (d Download) Verify(ctx context.Context, conn *volumepb.Conn) error {
	return d.withStore(sparesSnapshots, func(store *cas.Store) error {
		chain := upload(conn)
		defer chain.Close()

		_, err := d.rebuild(ctx, chain, store)
		d.Result.Damaged = errors.Is(err, filesnapshot.ErrDamagedChain)
		return err
	})
}

// ServeFiles answers OPERATION_EXPORT and OPERATION_FILES from a temporary copy of the whole backup.
func (d Download) ServeFiles(ctx context.Context, conn *volumepb.Conn) error {
	if d.Request.DiskSize != 0 {
		lost := blocks.Set{}
		return explainFull(d.withDisk(ctx, lost, func(root string) error { return ServeTree(ctx, conn, d.Request, root, lost) }))
	}

	return d.withStore(sparesSnapshots, func(store *cas.Store) error {
		s, err := d.readFileChain(ctx, store)
		if err != nil {
			return err
		}
		return filereplica.ServeFiles(conn, d.Request, s, store)
	})
}

// ServeTree answers OPERATION_EXPORT and OPERATION_FILES from a mounted file system. An export omits the files that use lost blocks.
func ServeTree(ctx context.Context, conn *volumepb.Conn, q *volumepb.Request, root string, lost blocks.Set) error {
	if q.Operation == volumepb.Operation_OPERATION_EXPORT {
		return filesnapshot.ExportIntact(ctx, root, lost, conn, func() error { return volume.ConfirmReads(root) }, q.Paths...)
	}

	send := func(files []*volumepb.File) error { return conn.Send(&volumepb.Reply{Files: files}) }
	if err := filesnapshot.ListTree(ctx, root, q.Paths, int(q.Depth), send); err != nil {
		return err
	}
	return volume.ConfirmReads(root)
}

// spaceUse says whether a temporary store may fill the disk so far that the host evicts snapshots.
type spaceUse int

const (
	sparesSnapshots spaceUse = iota
	mayEvictSnapshots
)

// withStore gives work a temporary store. So a slow download holds up no snapshot, and no chunk that the host happens to have can
// hide that the backup lacks it.
func (d Download) withStore(use spaceUse, work func(*cas.Store) error) error {
	directory := d.Replica.Temporary()
	defer disk.RemoveTemporary(directory)

	store, err := cas.Open(directory)
	if err != nil {
		return err
	}

	store.Reserve = d.Host.Policy().Reserve
	if use == sparesSnapshots {
		space, err := diskbudget.Measure(directory)
		if err != nil {
			return err
		}
		store.Reserve = filereplica.HistoryFloor(space, store.Reserve)
	}
	return explainFull(work(store))
}

func explainFull(err error) error {
	if disk.IsFull(err) {
		return errors.New("nothing was changed, because the host's disk has too little free space for the backup" + volume.SpaceRemedy)
	}
	return err
}

// readFileChain downloads the backup of a snapshot volume.
func (d Download) readFileChain(ctx context.Context, store *cas.Store) (s *filesnapshot.Snapshot, err error) {
	err = d.read(ctx, func(unit io.ReadWriter) (err error) {
		s, err = d.rebuild(ctx, unit, store)
		return err
	})
	d.Result.Damaged = errors.Is(err, filesnapshot.ErrDamagedChain)
	return s, err
}

func (d Download) rebuild(ctx context.Context, chain io.Reader, store *cas.Store) (*filesnapshot.Snapshot, error) {
	s, err := filesnapshot.ReadChain(ctx, chain, store, cas.HashOf(d.Request.Content), d.addProgress)
	d.Result.Verified = s.Summary().GetContent()
	if err == nil {
		_, _ = io.Copy(io.Discard, chain) // the hashes have shown that nothing is missing
	}
	return s, err
}

func (d Download) addProgress(bytes int) { d.Replica.Progress.Add(uint64(bytes)) }

// readDiskFiles downloads a disk image, and stores its files as a snapshot.
func (d Download) readDiskFiles(ctx context.Context, store *cas.Store) (s *filesnapshot.Snapshot, err error) {
	err = d.withDisk(ctx, nil, func(root string) (err error) {
		scanner := filesnapshot.NewScanner(store, root, d.Replica.Temporary())
		scanner.Progress = d.addProgress
		s, err = scanner.TakeUnrelated(ctx)
		if err != nil {
			return err
		}
		return volume.ConfirmReads(root)
	})
	return s, err
}

// withDisk downloads a disk image, and passes its root directory to work. mountd provides a temporary file for the image, and
// then checks and mounts it. For lost, see blocks.Receiver.
func (d Download) withDisk(ctx context.Context, lost blocks.Set, work func(root string) error) error {
	if !blocks.ValidImageSize(d.Request.DiskSize) {
		return ErrInvalidDiskSize
	}

	directory := volume.MountdDirectory(d.Host.Process.Directory)
	mountd, err := holder.Dial(directory)
	if err != nil {
		return errors.New("the backup is a disk image, which only a host that allows synchronous volumes can read\n" +
			"  Run `colloid cluster policy add mountd 'sync_volumes true'`.")
	}
	defer mountd.Close()

	image, _, err := mountd.Access(holder.Request{Action: holder.Stage, Group: d.Request.Group})
	if err != nil {
		return fmt.Errorf("ask mountd for a temporary disk image: %w", err)
	}
	defer image.Close()

	if err := image.Truncate(d.Request.DiskSize); err != nil {
		return err
	}

	write := func(offset int64, data []byte) error {
		if volume.SpareSpace(directory) < int64(len(data)) {
			return disk.ErrFull
		}
		_, err := image.WriteAt(data, offset)
		return err
	}
	if _, err := d.ReadDisk(ctx, blocks.Receiver{Present: image, Put: write, Lost: lost}); err != nil {
		return err
	}

	return volume.Borrow(ctx, mountd, holder.Request{Action: holder.Attach}, func(root string, _ holder.Grant) error { return work(root) })
}
