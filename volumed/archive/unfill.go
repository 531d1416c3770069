package archive

import (
	"errors"
	"io/fs"
	"path/filepath"

	"colloid.net/internal/workload"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/filereplica"
	"colloid.net/volumed/volume"
)

// removedName is where a volume is while it is deleted. Snapshots and listings skip names that begin with a dot.
const removedName = ".removed"

// RemoveVolume answers OPERATION_UNFILL for the volumes below root. A rename comes first, so that a crash cannot leave a part of
// the volume under its name. The volume need not exist.
func RemoveVolume(host *volume.Host, r *filereplica.Replica, q *volumepb.Request, root string) error {
	if !workload.ValidName(q.Volume) {
		return errors.New("invalid volume name")
	}
	if err := host.MayDelete(); err != nil {
		return err
	}

	removed := filepath.Join(root, removedName)
	if err := disk.RemoveAll(removed); err != nil {
		return err
	}

	err := disk.Rename(filepath.Join(root, q.Volume), removed, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	r.Note("deleted %s, to fill it again", q.Volume)
	if err := disk.RemoveAll(removed); err != nil {
		return err
	}
	return disk.SyncFS(root) // ext4 reuses freed blocks only after a commit
}
