package volumed

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"colloid.net/internal/ratelog"
	"colloid.net/internal/workload"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/holder"
	"colloid.net/volumed/replica"
)

// A fill gives a volume its first content. The files are unpacked beside the group's volumes, made durable, and then
// renamed to the volume's name, which must not exist. A volume is therefore either absent or complete, whatever is
// interrupted, and a fill never replaces data. runnerd starts no instance while a volume that awaits data is absent.

const (
	// fingerprintAttribute is on the top directory of a filled volume, so that it travels with the data.
	fingerprintAttribute = "user.colloid.source"
	fingerprintMax       = 64
)

// listVolumes answers OPERATION_LIST. g is the snapshot group of the requested name, or nil.
func (d *Daemon) listVolumes(g *group, q *volumepb.Request) (*volumepb.Reply, error) {
	reply := &volumepb.Reply{Volumes: map[string][]byte{}}
	list := func(root string) error {
		names, err := volumesIn(root)
		for _, name := range names {
			var fingerprint [fingerprintMax]byte
			size, _ := unix.Lgetxattr(filepath.Join(root, name), fingerprintAttribute, fingerprint[:]) // most have none
			reply.Volumes[name] = fingerprint[:max(size, 0)]
		}
		return err
	}
	if q.Synchronous {
		return reply, d.withMount(d.ctx, q.Group, false, func(root string) error {
			if err := list(root); err != nil {
				return err
			}
			return confirmReads(root)
		})
	}

	if status, _ := g.report(); status.Open == 0 {
		return nil, errNotOwner
	}

	return reply, list(g.live())
}

func (g *group) live() string { return filepath.Join(g.directory, "live") }

// fill adds a volume to a snapshot group, whose other volumes stay in use.
func (g *group) fill(ctx context.Context, conn *volumepb.Conn, q *volumepb.Request) error {
	if err := checkFill(q, g.live()); err != nil {
		return err
	}

	// On btrfs, nothing can be renamed into the live directory from outside. Snapshots skip names that begin with a dot.
	prefix := filepath.Join(g.live(), ".fill."+q.Volume+".")
	tree := fmt.Sprint(prefix, rand.Uint64())
	defer disk.RemoveTemporary(tree)

	if err := os.Mkdir(tree, 0o700); err != nil {
		return err
	}

	note, err := receiveArchive(conn, tree, g.daemon.policy.Load().Reserve)
	if err != nil {
		return err
	}

	return g.do(ctx, func(ctx context.Context, w *worker) error {
		if !w.opened {
			return errNotOwner
		}

		w.users.update(func() { w.users.pristine = false })
		if err := installVolume(q, tree, g.live()); err != nil {
			return err
		}

		// No other fill of this volume can succeed now, so what a crash has left of one may go.
		leftovers, _ := filepath.Glob(prefix + "*")
		for _, path := range leftovers {
			disk.RemoveTemporary(path)
		}

		noteFill(w.replica, q, note)
		return w.snapshot(ctx, w.freeze, scheduled)
	})
}

// fill adds a volume to a synchronous group. The group's workloads are stopped meanwhile.
func (v *syncVolume) fill(ctx context.Context, conn *volumepb.Conn, q *volumepb.Request) error {
	return v.daemon.withMount(ctx, v.name, true, func(root string) error {
		tree := root + holder.DraftDirectory
		if err := checkFill(q, root); err != nil {
			return err
		}
		if err := disk.RemoveAll(tree); err != nil {
			return err
		}
		defer disk.RemoveTemporary(tree)

		note, err := receiveArchive(conn, tree, 0)
		if disk.IsFull(err) {
			return errors.New("the volume has too little free space for the data" + volumeSpaceRemedy)
		}
		if err != nil {
			return err
		}
		if err := installVolume(q, tree, root); err != nil {
			return err
		}

		noteFill(v.replica, q, note)
		return nil
	})
}

// checkFill refuses an invalid request, and one for a volume that exists below root, before any data is sent.
func checkFill(q *volumepb.Request, root string) error {
	if !workload.ValidName(q.Volume) || len(q.Data) > fingerprintMax {
		return errors.New("invalid volume name or fingerprint")
	}
	if _, err := os.Lstat(filepath.Join(root, q.Volume)); err == nil {
		return fmt.Errorf("%s already has data", q.Volume)
	}
	return nil
}

// installVolume durably moves the requested volume from tree to root, unless root has it.
func installVolume(q *volumepb.Request, tree, root string) error {
	unpacked := filepath.Join(tree, q.Volume)
	if err := unix.Lsetxattr(unpacked, fingerprintAttribute, q.Data, 0); err != nil {
		ratelog.Warn("cannot record the source of a volume, so apply will not notice if the source changes", "error", err)
	}
	if err := disk.Rename(unpacked, filepath.Join(root, q.Volume), unix.RENAME_NOREPLACE); err != nil {
		return fmt.Errorf("add %s: %w", q.Volume, err)
	}
	return disk.SyncFS(root)
}

func noteFill(r *replica.Replica, q *volumepb.Request, omissions string) {
	r.Note("filled %s from a local directory", q.Volume)
	if omissions != "" {
		r.NoteIncomplete(omissions)
	}
}
