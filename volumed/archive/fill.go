package archive

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"colloid.net/internal/ratelog"
	"colloid.net/internal/workload"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/filereplica"
)

// A fill gives a volume its first content. The files are unpacked beside the group's volumes, made durable, and then
// renamed to the volume's name, which must not exist. A volume is therefore either absent or complete, whatever is
// interrupted, and a fill never replaces data. runnerd starts no instance while a volume that awaits data is absent.

const (
	// fingerprintAttribute is on the top directory of a filled volume, so that it travels with the data.
	fingerprintAttribute = "user.colloid.source"
	fingerprintMax       = 64
)

// CheckFill refuses an invalid request, and one for a volume that exists below root, before any data is sent.
func CheckFill(q *volumepb.Request, root string) error {
	if !workload.ValidName(q.Volume) || len(q.Data) > fingerprintMax {
		return errors.New("invalid volume name or fingerprint")
	}
	if _, err := os.Lstat(filepath.Join(root, q.Volume)); err == nil && !q.Early {
		return fmt.Errorf("%s already has data", q.Volume)
	}
	return nil
}

// InstallVolume durably moves the requested volume from tree to root, unless root has it.
func InstallVolume(q *volumepb.Request, tree, root string) error {
	unpacked := filepath.Join(tree, q.Volume)
	if err := unix.Lsetxattr(unpacked, fingerprintAttribute, q.Data, 0); err != nil {
		ratelog.Warn("cannot record the source of a volume, so apply will not notice if the source changes", "error", err)
	}
	if err := disk.Rename(unpacked, filepath.Join(root, q.Volume), unix.RENAME_NOREPLACE); err != nil {
		return fmt.Errorf("add %s: %w", q.Volume, err)
	}
	return disk.SyncFS(root)
}

// NoteFill adds a fill to a volume's events. omissions is the note that Receive has returned.
func NoteFill(r *filereplica.Replica, q *volumepb.Request, omissions string) {
	r.Note("filled %s from a local directory", q.Volume)
	if omissions != "" {
		r.NoteIncomplete(omissions)
	}
}

// ListVolumes answers OPERATION_LIST with the volumes below root, and the fingerprints of those that were filled.
func ListVolumes(root string) (*volumepb.Reply, error) {
	reply := &volumepb.Reply{Volumes: map[string][]byte{}, Cached: cacheSizes(root)}
	names, err := VolumesIn(root)
	for _, name := range names {
		var fingerprint [fingerprintMax]byte
		size, _ := unix.Lgetxattr(filepath.Join(root, name), fingerprintAttribute, fingerprint[:]) // most have none
		reply.Volumes[name] = fingerprint[:max(size, 0)]
	}
	return reply, err
}
