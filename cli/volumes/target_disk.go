package volumes

import (
	"fmt"
	"slices"

	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

// diskBackup returns the reader of a source if that is a disk image whose blocks the target takes. Otherwise it returns nil.
func (t Target) diskBackup(c *volumeClient, from Source) (*chains, error) {
	if from.Backup == "" || !c.isSynchronous() || t.Project != "" {
		return nil, nil
	}

	h, err := c.chainsOf(from, t.request())
	if err != nil {
		return nil, err
	}
	if state, _ := h.backups[0].Volume(from.Volume); state.DiskSize == 0 {
		return nil, nil
	}
	return h, nil
}

// prepareDisk is like Prepare for the result of diskBackup.
func (h *chains) prepareDisk() (needed uint64, err error) {
	reply, err := h.send(h.backups[0])
	if err == nil && !reply.Found {
		h.target.app.Talk("the backup of %s has been checked, and will be downloaded again while the workloads are stopped, "+
			"because the host keeps no copy", h.from.Volume)
	}
	return reply.GetNeeded(), h.withDamage(reply, err)
}

// restoreDisk is like Restore for the result of diskBackup.
func (t Target) restoreDisk(h *chains) error {
	c := &h.target
	request := h.requestFor(h.backups[0], volumepb.Operation_OPERATION_PREPARE)
	reply, err := c.call(c.Owner, "", request)
	if err != nil {
		return err
	}

	request.Streamed = !reply.Found
	return t.replace(c, h.from, request, func() (*volumepb.Reply, error) {
		if !request.Streamed {
			return c.call(c.Owner, "restoring "+c.Name, request)
		}

		reply, err := h.stream(h.backups[0], request)
		return reply, h.withDamage(reply, err)
	})
}

// withDamage returns the error of a request that has sent the source. For a damaged backup, that wraps a *DamagedError.
func (h *chains) withDamage(reply *volumepb.Reply, err error) error {
	if !reply.GetDamaged() {
		return err
	}
	if state, _ := h.backups[0].Volume(h.from.Volume); state.DiskSize == 0 {
		return exit.Errorf(exit.Failed, "%w", h.damaged(err, reply.Verified))
	}

	err = exit.Errorf(exit.Failed, "%w", h.damagedDisk(err, reply.Fallback))
	if h.from.AcceptDamage {
		return err
	}
	return exit.WithLine(err, "  To get the undamaged files of this backup, follow the steps that `colloid backups verify` prints.")
}

// damagedDisk is like damaged for a disk image. After each failure, the backup unit names the next backup that is worth a download.
func (h *chains) damagedDisk(cause error, fallback string) error {
	damage := &DamagedError{Volume: h.from.Volume, Backup: h.from.Backup, Cause: cause}
	for earlier := h.backups[1:]; ; {
		i := slices.IndexFunc(earlier, func(b api.Backup) bool { return b.ID == fallback })
		if i < 0 {
			return damage
		}

		reply, err := h.send(earlier[i])
		if err == nil {
			damage.Newest = earlier[i]
			return damage
		}
		if !reply.GetDamaged() {
			return h.searchFailed(cause, err)
		}
		earlier, fallback = earlier[i+1:], reply.Fallback
	}
}

func (h *chains) searchFailed(cause, err error) error {
	return fmt.Errorf("backup %s cannot be restored: %w; the search for an earlier one failed: %w", h.from.Backup, cause, err)
}
