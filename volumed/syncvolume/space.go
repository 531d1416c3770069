package syncvolume

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/diskbudget"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/archive"
	"colloid.net/volumed/holder"
	"colloid.net/volumed/volume"
)

const volumeSpaceRemedy = "\n  Raise its size= if it has one, or free space on its hosts: " + diskbudget.VolumesRule +
	".\n  See `colloid volumes df`."

// shortfall returns by how many bytes a file system must grow to take further bytes and inodes. Growth adds both.
func shortfall(stat *unix.Statfs_t, bytes, inodes int64) int64 {
	bytesPerInode := int64(stat.Blocks) * stat.Bsize / int64(max(stat.Files, 1))
	missing := max(0, bytes-int64(stat.Bavail)*stat.Bsize, (inodes-int64(stat.Ffree))*bytesPerInode)
	return missing + missing/8 // for ext4's own tables
}

// checkFit fails unless the file system could hold so many bytes and inodes instead of its files. One that grows is limited only by
// the room of its hosts. Nothing is known of one that is not mounted.
func (c *contents) checkFit(bytes, inodes int64, grows bool) error {
	const withheldAlways = 4096 // blocks
	if c.Blocks == 0 || (grows && c.withheld <= withheldAlways) {
		return nil
	}
	if grows {
		inodes = 0
	}

	empty := c.Statfs_t
	empty.Bavail = c.Blocks - min(c.withheld, c.Blocks)
	empty.Ffree = c.Files
	if missing := shortfall(&empty, bytes, inodes); missing > 0 {
		return fmt.Errorf("nothing was changed, because the volume lacks %d MiB for the new data%s", missing>>20+1, volumeSpaceRemedy)
	}
	return nil
}

// checkUndoSpace fails unless the hosts can store some more bytes beside the present data, or the request discards that.
func (g *group) checkUndoSpace(ctx context.Context, q *volumepb.Request, needed int64) error {
	g.needed.Store(needed)
	if needed > 0 {
		needed += int64(min(q.Reserved, archive.SizeMax))
	}

	listing, err := g.list(ctx)
	switch {
	case err != nil:
		return err
	case !listing.IsOwner:
		return volume.ErrNotOwner
	case q.Discard && needed > listing.FreeWithoutUndo && !listing.IsIncomplete:
		return fmt.Errorf("nothing was changed, because the new data needs %d MiB, and protected snapshots leave %d MiB\n"+
			"  See `%s`, and delete some with `%s`.", needed>>20+1, listing.FreeWithoutUndo>>20,
			cmdline.Format("colloid volumes history %s", g.name), cmdline.Format("colloid volumes rm-snapshot %s SNAPSHOT", g.name))
	case q.Discard || needed <= listing.Free:
		return nil
	}

	// Deleting snapshots is no advice here, because the largest is usually the one that is to be restored.
	return g.suggestNoUndo(fmt.Errorf("nothing was changed, because keeping the current data beside the new needs %d MiB, "+
		"and the volume's hosts have %d MiB free\n"+
		"  See `colloid volumes df`, and free some space.", needed>>20+1, listing.Free>>20))
}

// suggestNoUndo adds a remedy to the error of a command that cannot save the present data.
func (g *group) suggestNoUndo(err error) error {
	return fmt.Errorf("%w\n  Or save the data with `%s`, and repeat the command with --no-undo.",
		err, cmdline.Format("colloid volumes export %s FILE", g.name))
}

var errAwaitsSpace = errors.New("the volume is not mounted, because a disk is full\n" +
	"  `colloid status` says how much space to free. Meanwhile, you can export the volume and delete its snapshots.")

// explainShortage replaces the error of a request for a mount that full disks prevent, because its client would repeat it in vain.
func (g *group) explainShortage(err error) error {
	const remountTimeMax = 5 * time.Second

	// The request may have waited for space until its mount was aborted. The client's next request needs the next mount.
	listing, _ := g.list(g.ctx) // without blockd, err stays as it is
	awaitsMount := func() bool { return listing.IsOutOfSpace && !listing.IsOwner && !listing.IsStarved }
	for began := time.Now(); awaitsMount() && time.Since(began) < remountTimeMax; {
		time.Sleep(restartWait / 10)
		listing, _ = g.list(g.ctx)
	}

	switch {
	case errors.Is(err, holder.ErrStarved), listing.IsStarved && volume.IsTemporary(err):
		return fmt.Errorf("%w\n  `colloid status` says how much space to free. %s", holder.ErrStarved, cmdline.ExportReplica(g.name))
	case listing.AwaitsSpace && errors.Is(err, holder.ErrNotMounted):
		return errAwaitsSpace
	}
	return err
}

// awaitsSpace reports whether full disks keep a volume from being mounted, so that it has no workloads to stop.
func (d *Driver) awaitsSpace(name string) bool {
	g := d.group(name)
	if g == nil {
		return false
	}

	listing, _ := g.list(g.ctx) // the caller's next request reports a failure
	return listing.AwaitsSpace
}
