package volumes

import (
	"cmp"
	"context"
	"slices"
	"strconv"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/cmdline"
	"colloid.net/ipc/volumepb"
)

// ReplicaUsage is one entry in the output of "colloid volumes df -o json".
type ReplicaUsage struct {
	Cell           string `json:"cell"`
	Volume         string `json:"volume"`
	UsedBytes      uint64 `json:"used_bytes"`
	AllocatedBytes uint64 `json:"allocated_bytes"`
	Snapshots      int    `json:"snapshots"`
	SnapshotBytes  uint64 `json:"snapshot_bytes"`
	RetiredBytes   uint64 `json:"retired_bytes"`
	DiskFreeBytes  uint64 `json:"disk_free_bytes"`
	DiskBytes      uint64 `json:"disk_bytes"`
}

// ShowUsage prints the disk space of each replica.
func ShowUsage(ctx context.Context, s *client.Session, format client.OutputFormat) error {
	status, err := s.Status()
	if err != nil {
		return err
	}

	var result error
	rows := []ReplicaUsage{}
	for _, v := range status.Volumes {
		c := &Client{VolumeStatus: v, ctx: ctx, app: s.App, session: s, status: status}
		for _, cell := range c.reachable() {
			row, err := c.usageOn(cell)
			if err != nil {
				s.App.Talk("colloid: %v", err)
				result = exit.Silent(exit.Failed)
				continue
			}
			rows = append(rows, row)
		}
	}

	slices.SortStableFunc(rows, func(a, b ReplicaUsage) int {
		return cmp.Compare(client.CellName(status, a.Cell), client.CellName(status, b.Cell))
	})
	if format == client.FormatJSON {
		return cmp.Or(s.App.PrintJSON(rows), result)
	}

	t := output.NewTable(s.App.Output, "CELL", "VOLUME", "USED", "ON DISK", "SNAPSHOTS", "HISTORY", "SET ASIDE", "DISK FREE")
	for _, r := range rows {
		t.Row(client.CellName(status, r.Cell), r.Volume, volumeSize(r.UsedBytes), volumeSize(r.AllocatedBytes),
			strconv.Itoa(r.Snapshots), volumeSize(r.SnapshotBytes), volumeSize(r.RetiredBytes),
			volumeSize(r.DiskFreeBytes)+"/"+volumeSize(r.DiskBytes))
	}

	result = cmp.Or(t.Flush(), result)
	for _, r := range rows {
		r.suggestDeletions(s.App, client.CellName(status, r.Cell))
	}

	return result
}

func (r ReplicaUsage) suggestDeletions(a *client.App, host string) {
	const advice = "colloid: once you have checked the data of %s, free %s on %s by deleting /var/lib/colloid/%s"
	if r.RetiredBytes > 0 {
		a.Talk(advice, r.Volume, volumeSize(r.RetiredBytes), host, "blockd/groups/"+r.Volume+".retired-*")
	}
}

func (c *Client) usageOn(cell string) (ReplicaUsage, error) {
	reply, err := c.call(cell, "", &volumepb.Request{Operation: volumepb.Operation_OPERATION_HISTORY, Usage: true})
	if err != nil {
		return ReplicaUsage{}, err
	}

	row := ReplicaUsage{Cell: cell, Volume: c.Name, Snapshots: len(reply.Snapshots), SnapshotBytes: reply.Usage.GetSnapshots(),
		DiskFreeBytes: reply.Usage.GetDiskFree(), DiskBytes: reply.Usage.GetDiskSize()}
	if c.isSynchronous() {
		row.SnapshotBytes = c.HistoryBytes
	}
	if c.isSynchronous() || cell == c.Owner {
		row.UsedBytes = c.Bytes
	}
	for _, r := range c.Replicas {
		if r.Cell == cell {
			row.AllocatedBytes = r.AllocatedBytes
			row.RetiredBytes = r.RetiredBytes
		}
	}

	return row, nil
}

// RemoveSnapshotsOptions holds the flags of "colloid volumes rm-snapshot".
type RemoveSnapshotsOptions struct {
	Yes bool
}

// RemoveSnapshots deletes the snapshots whose IDs have the given prefixes.
func (c *Client) RemoveSnapshots(prefixes []string, o RemoveSnapshotsOptions) error {
	if err := c.confirmDeletion(o.Yes, output.Counted(len(prefixes), "snapshot")); err != nil {
		return err
	}

	c.needsNoSpace = true
	return c.whileMounted(func() error { return c.deleteSnapshots(prefixes) })
}

func (c *Client) deleteSnapshots(prefixes []string) error {
	var snapshots []*Snapshot
	for _, prefix := range prefixes {
		s, err := c.findSnapshot(prefix)
		if err != nil {
			return err
		}
		if s.Branch {
			return exit.Errorf(exit.Failed, "%s is a branch\n  See `%s`.", s.ID, cmdline.Format("colloid volumes resolve %s", c.Name))
		}
		if err := c.refuseHeld(); err != nil && s.Reason == volumepb.ReasonBeforeRestore {
			return err // others may have to make room for that restore
		}
		snapshots = append(snapshots, s)
	}

	// A cell that lacks a snapshot must learn of the deletion too, or it could still copy it.
	cells := c.reachable()
	if c.isSynchronous() {
		cells = []string{c.Owner} // the deletion is replicated like a write
	}
	for _, cell := range cells {
		if err := c.authorize(cell); err != nil {
			return err
		}
	}

	for _, s := range snapshots {
		if err := c.deleteSnapshot(s, cells); err != nil {
			return err
		}
		c.app.Data("%s deleted", s.ID)
		c.app.Result.Add(client.KindSnapshot, s.ID, "deleted")
	}

	return nil
}

func (c *Client) deleteSnapshot(s *Snapshot, cells []string) (result error) {
	for _, cell := range cells {
		_, err := c.call(cell, "deleting "+s.ID, &volumepb.Request{Operation: volumepb.Operation_OPERATION_DELETE, Snapshot: s.summary.Id})
		if err != nil && cell == c.Owner { // it comes first, and knows best whether the snapshot is needed
			return err
		}
		result = cmp.Or(result, err)
	}
	return result
}
