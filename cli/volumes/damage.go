package volumes

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

// catalogMax limits the list of backups, in bytes.
const catalogMax = 512 << 20

// damageSearch looks for an intact backup that precedes a damaged one.
type damageSearch struct {
	target  *Client
	from    Source
	request *volumepb.Request // describes the restore
	backups []api.Backup      // the source, and then the earlier ones of its cluster, newest first
}

// withDamage returns the error of a transfer. For a damaged backup, that wraps a *DamagedError.
func (c *Client) withDamage(request *volumepb.Request, from Source, reply *volumepb.Reply, err error) error {
	if !reply.GetDamaged() {
		return err
	}

	h := &damageSearch{target: c, from: from, request: request}
	if listErr := h.list(); listErr != nil {
		return exit.Errorf(exit.Failed, "%w", h.searchFailed(err, listErr))
	}
	if from.DiskSize == 0 {
		return exit.Errorf(exit.Failed, "%w", h.damaged(err, reply.Verified))
	}

	err = exit.Errorf(exit.Failed, "%w", h.damagedDisk(err, reply.Fallback))
	if from.AcceptDamage {
		return err
	}
	return exit.WithLine(err, "  To get the undamaged files of this backup, follow the steps that `colloid backups verify` prints.")
}

func (h *damageSearch) list() error {
	c := h.target
	list, err := c.session.Dialer.OpenBackup(VolumeCellID(h.from.Cell), api.BackupList, "")
	if err == nil {
		defer list.Close()
		defer context.AfterFunc(c.ctx, func() { list.Close() })()
		err = json.NewDecoder(io.LimitReader(list, catalogMax)).Decode(&h.backups)
	}
	if err != nil {
		return fmt.Errorf("read the backups on %s: %w", client.CellName(c.status, h.from.Cell), err)
	}

	i := slices.IndexFunc(h.backups, func(b api.Backup) bool { return b.ID == h.from.Backup })
	if i < 0 {
		return fmt.Errorf("there is no backup %.40q\n  List the backups with `colloid backups ls`.", h.from.Backup)
	}

	cluster := h.backups[i].Cluster
	h.backups = slices.DeleteFunc(h.backups[i:], func(b api.Backup) bool { return b.Cluster != cluster })
	return nil
}

// try has the target's owner verify the state in a backup.
func (h *damageSearch) try(b api.Backup) (*volumepb.Reply, error) {
	state, _ := b.Volume(h.from.Volume)
	return h.target.receive(h.request, BackupSource(b.ID, state, h.from.Cell))
}

// damaged returns a *DamagedError with the newest state that verifies. verified is the content of the last intact state in the
// source's own chain, if there was one.
func (h *damageSearch) damaged(cause error, verified []byte) error {
	damage := &DamagedError{Volume: h.from.Volume, Backup: h.from.Backup, Cause: cause}
	failed, _ := h.backups[0].Volume(h.from.Volume)

	// Nothing that builds on a damaged archive is worth a download.
	isRuledOut := len(verified) == 0 && failed.Content != "" && !h.backups[0].Full
	for _, b := range h.backups[1:] {
		state, exists := b.Volume(h.from.Volume)
		switch {
		case exists && state.Content == hex.EncodeToString(verified):
			damage.Newest = b
			return damage
		case isRuledOut:
			isRuledOut = !b.Full
			continue
		case !exists || len(verified) > 0:
			continue
		}

		reply, err := h.try(b)
		if err == nil {
			damage.Newest = b
			return damage
		}
		if !reply.GetDamaged() {
			return h.searchFailed(cause, err)
		}

		verified = reply.Verified
		isRuledOut = len(verified) == 0 && !b.Full
	}

	return damage
}

// damagedDisk is like damaged for a disk image. After each failure, the backup unit names the next backup that is worth a download.
func (h *damageSearch) damagedDisk(cause error, fallback string) error {
	damage := &DamagedError{Volume: h.from.Volume, Backup: h.from.Backup, Cause: cause}
	for earlier := h.backups[1:]; ; {
		i := slices.IndexFunc(earlier, func(b api.Backup) bool { return b.ID == fallback })
		if i < 0 {
			return damage
		}

		reply, err := h.try(earlier[i])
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

func (h *damageSearch) searchFailed(cause, err error) error {
	return fmt.Errorf("backup %s cannot be restored: %w; the search for an earlier one failed: %w", h.from.Backup, cause, err)
}
