package syncvolume

import (
	"context"
	"fmt"

	"colloid.net/ipc/blocks"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/archive"
	"colloid.net/volumed/holder"
)

// serveBackupFiles answers OPERATION_EXPORT and OPERATION_FILES for a backup. It restores the backup into a private view of a snapshot,
// which needs space only for the blocks that differ.
func (g *group) serveBackupFiles(ctx context.Context, conn *volumepb.Conn, backup archive.Download) error {
	q := backup.Request
	base := volumepb.SnapshotNumber(q.Snapshot)
	if base == 0 || q.DiskSize == 0 {
		return backup.ServeFiles(ctx, conn)
	}

	return g.withSession(ctx, func(view *holder.Session) error {
		image, err := view.Open(base)
		if err != nil {
			return fmt.Errorf("open the snapshot to compare the backup with: %w", err)
		}
		if image.Size < q.DiskSize { // the backup is of an earlier volume with this name
			return backup.ServeFiles(ctx, conn)
		}

		lost := blocks.Set{}
		covered, err := backup.ReadDisk(ctx, receiverFor(view, lost))
		if err != nil {
			return err
		}
		if err := zeroUncovered(view, image.Used, covered); err != nil {
			return fmt.Errorf("hide the blocks that the backup lacks: %w", err)
		}

		id, err := view.Share()
		if err != nil {
			return fmt.Errorf("prepare to mount the backup: %w", err)
		}

		request := holder.Request{Action: holder.View, Group: g.name, Snapshot: id, MustCheck: true}
		return g.driver.borrowView(ctx, request, func(root string, _ holder.Grant) error {
			return archive.ServeTree(ctx, conn, q, root, lost)
		})
	})
}

// zeroUncovered zeroes the used blocks of a device that an image lacks.
func zeroUncovered(device blockDevice, used []holder.Range, covered blocks.Set) error {
	for _, r := range used {
		if !blocks.Range(r).Fits(blocks.ImageMax) {
			return errInvalidRange
		}

		for _, run := range blocks.Range(r).Where(covered.Lacks) {
			if err := device.Zero(run.Offset, run.Length); err != nil {
				return err
			}
		}
	}
	return nil
}
