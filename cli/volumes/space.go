package volumes

import (
	"cmp"
	"context"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/cmdline"
	"colloid.net/ipc/volumepb"
)

// replicaUsage is one entry in the output of "colloid volumes df -o json".
type replicaUsage struct {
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

func volumeUsageCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := &cobra.Command{
		Use:   "df",
		Short: "Show the disk space that volumes take on each host",
		Long: `Shows these columns for each volume and host:

  USED       the size of the volume's files
  ON DISK    the space that a synchronous volume's replica takes, including its log and snapshots
  HISTORY    the space that the snapshots take; they share unchanged data
  SET ASIDE  the space that retired replicas take until you delete them on the host
  DISK FREE  the free space of the host's file system

Images use the same disk; see "colloid images". The exit status is 1 if a running host does not answer.`,
		Example: "  colloid volumes df",
		Args:    cobra.NoArgs,
		RunE: func(command *cobra.Command, _ []string) error {
			return a.With(func(s *client.Session) error { return showUsage(command.Context(), s, format) })
		},
	}

	format.Register(command, []replicaUsage{})
	return command
}

func showUsage(ctx context.Context, s *client.Session, format client.OutputFormat) error {
	status, err := s.Status(false)
	if err != nil {
		return err
	}

	var result error
	rows := []replicaUsage{}
	for _, v := range status.Volumes {
		c := &volumeClient{VolumeStatus: v, ctx: ctx, app: s.App, session: s, status: status}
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

	slices.SortStableFunc(rows, func(a, b replicaUsage) int {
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

func (r replicaUsage) suggestDeletions(a *client.App, host string) {
	const advice = "colloid: once you have checked the data of %s, free %s on %s by deleting /var/lib/colloid/%s"
	if r.RetiredBytes > 0 {
		a.Talk(advice, r.Volume, volumeSize(r.RetiredBytes), host, "blockd/groups/"+r.Volume+".retired-*")
	}
}

func (c *volumeClient) usageOn(cell string) (replicaUsage, error) {
	reply, err := c.call(cell, "", &volumepb.Request{Operation: volumepb.Operation_OPERATION_HISTORY, Usage: true})
	if err != nil {
		return replicaUsage{}, err
	}

	row := replicaUsage{Cell: cell, Volume: c.Name, Snapshots: len(reply.Snapshots), SnapshotBytes: reply.Usage.GetSnapshots(),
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

func volumeRemoveSnapshotCommand(a *client.App) *cobra.Command {
	var yes bool
	command := onVolume(a, waitsForCommit(&cobra.Command{
		Use:   "rm-snapshot VOLUME SNAPSHOT...",
		Short: "Delete snapshots from all hosts",
		Long: `Deletes snapshots, which frees the data that no other snapshot shares. This cannot be undone, and works on a full
disk. A snapshot volume keeps the snapshot that a failover would need.

A host that is down deletes its copy after it has returned. For a snapshot volume in a cluster that requires signatures,
repeat the command once that host is back.`,
		Example: "  colloid volumes rm-snapshot db 3f9a1c 77b0e2",
		Args:    cobra.MinimumNArgs(2),
	}), func(c *volumeClient, prefixes []string) error {
		if err := c.confirmDeletion(yes, output.Counted(len(prefixes), "snapshot")); err != nil {
			return err
		}
		return c.whileMounted(func() error { return c.deleteSnapshots(prefixes) })
	})

	command.Flags().BoolVarP(&yes, "yes", "y", false, yesUsage)
	return command
}

func (c *volumeClient) deleteSnapshots(prefixes []string) error {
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

func (c *volumeClient) deleteSnapshot(s *Snapshot, cells []string) (result error) {
	for _, cell := range cells {
		_, err := c.call(cell, "deleting "+s.ID, &volumepb.Request{Operation: volumepb.Operation_OPERATION_DELETE, Snapshot: s.summary.Id})
		if err != nil && cell == c.Owner { // it comes first, and knows best whether the snapshot is needed
			return err
		}
		result = cmp.Or(result, err)
	}
	return result
}
