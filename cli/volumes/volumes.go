package volumes

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
)

func listCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := &cobra.Command{
		Use:   "ls",
		Short: "List volumes and their replicas",
		Long: `Each row covers the volumes of one replica of a workload, or of a group of workloads. AT RISK is how many
seconds of writes a failover would lose now: the time since a second cell last had everything. FAILOVER is none if no
cell would take over by itself, as with fewer than three replicas. A synchronous volume with three voting replicas
loses no synced write. Like a local disk, it can lose about 5 s of those that a program has not synced, or 30 s with
write_back=false. EVERY is the interval of the automatic snapshots. BACKUP is the age of
the newest off-site state, and the interval if that is longer than the destination's, or - if no host makes backups.
SIZE is the volume's data. For a synchronous volume, HISTORY is the space of its snapshots on each host, and FREE is how much
more data its hosts and its size= allow. "colloid volumes history" shows what deleting a snapshot would free.`,
		Example:     "  colloid volumes\n  colloid volumes ls -o json",
		Args:        cobra.NoArgs,
		Annotations: client.Properties{Immediate: true}.Annotations(),
		RunE: func(*cobra.Command, []string) error {
			return a.With(func(s *client.Session) error {
				status, err := s.Status(false)
				if err != nil {
					return err
				}
				if format == client.FormatJSON {
					return a.PrintJSON(append([]api.VolumeStatus{}, status.Volumes...))
				}
				return printVolumes(a, status)
			})
		},
	}

	format.Register(command, []api.VolumeStatus{})
	return command
}

func printVolumes(a *client.App, status *api.Status) error {
	t := output.NewTable(a.Output, "VOLUME", "KIND", "STATE", "OWNER", "SIZE", "HISTORY", "FREE", "FAILOVER", "AT RISK", "EVERY",
		"BACKUP", "REPLICAS")
	for _, v := range status.Volumes {
		var replicas []string
		for _, r := range v.Replicas {
			if name := client.CellName(status, r.Cell); r.Member && r.Reachable {
				replicas = append(replicas, name)
			} else if r.Member {
				replicas = append(replicas, name+" (down)")
			}
		}

		size, atRisk := volumeSize(v.Bytes), "everything"
		if !v.AtRisk.From.IsZero() && len(v.Replicas) > 1 {
			atRisk = output.Duration(int64(v.AtRisk.Duration().Seconds()))
		}

		history, room := "-", "-"
		if v.Replication == api.ReplicationSync {
			atRisk = syncRisk(&v)
			history, room = volumeSize(v.HistoryBytes), volumeSize(v.RoomBytes)
		}
		if len(status.Conversions[groupOf(v.Name)]) > 0 && v.State == "ok" {
			v.State = "converting" // one of the two volumes is not complete
		}

		kind := kindOf(&v)
		if v.OnlyHostDirectories {
			kind = "host"
			size, replicas = "-", nil
		}
		if len(v.HostDirectories) > 0 {
			replicas = append(replicas, "not replicated: "+strings.Join(v.HostDirectories, " "))
		}

		t.Row(v.Name, kind, string(v.State), output.OrDash(client.CellName(status, v.Owner)), size, history, room,
			output.OrDash(v.Failover), atRisk, snapshotInterval(&v), backupAge(status, &v), output.OrDash(strings.Join(replicas, ", ")))
	}

	if err := t.Flush(); err != nil {
		return err
	}

	for _, alarm := range client.CondenseAlarms(status.Alarms) {
		aboutBackups := slices.Contains(backupAlarms, alarm.Code) || alarm.Item == api.ProtectionBackups
		if alarm.Volume != "" || aboutBackups {
			a.Talk("%s: %s", alarm.Severity, client.WithHostNames(status, alarm.Text))
			if alarm.Hint != "" {
				a.Talk("  %s", client.WithHostNames(status, alarm.Hint))
			}
		}
	}

	return nil
}

func snapshotInterval(v *api.VolumeStatus) string {
	if v.SnapshotSeconds == 0 || v.OnlyHostDirectories {
		return "-"
	}
	return output.Duration(int64(v.SnapshotSeconds))
}

func backupAge(status *api.Status, v *api.VolumeStatus) string {
	switch {
	case v.OnlyHostDirectories:
		return "-"
	case v.LastBackup.IsZero():
		return "none"
	}

	age := output.Duration(int64(max(0, time.Since(v.LastBackup).Seconds())))
	isStretched := !slices.ContainsFunc(status.Backups, func(h api.BackupHost) bool { return h.EverySeconds >= v.BackupSeconds })
	if isStretched {
		return age + " (every " + output.Duration(int64(v.BackupSeconds)) + ")"
	}
	return age
}

func volumeSize(bytes uint64) string { return output.Size(bytes) }

func volumeNames(status *api.Status) (names []string) {
	for _, v := range status.Volumes {
		names = append(names, v.Name)
	}
	return names
}

// findVolume accepts a name from "colloid volumes", or a group or workload that has only one.
func findVolume(status *api.Status, name string) (api.VolumeStatus, error) {
	var matches []api.VolumeStatus
	for _, v := range status.Volumes {
		if v.Name == strings.Replace(name, "/", "-", 1) {
			return v, nil
		}
		if strings.TrimRight(v.Name, "0123456789") == name+"-" ||
			slices.ContainsFunc(v.Workloads, func(key string) bool { return key == name || strings.HasSuffix(key, "."+name) }) {
			matches = append(matches, v)
		}
	}

	// Two volumes share a name during a conversion.
	matches = slices.CompactFunc(matches, func(a, b api.VolumeStatus) bool { return a.Name == b.Name })
	switch len(matches) {
	case 0:
		return api.VolumeStatus{}, exit.Errorf(exit.Failed, "volume %s: not found: see colloid volumes", name)
	case 1:
		return matches[0], nil
	}

	return api.VolumeStatus{}, exit.Errorf(exit.Usage, "%s has %d volumes: name one, such as %s", name, len(matches), matches[0].Name)
}

// VolumesOn lists the volumes that are not yet safe from the loss of a cell that is being drained.
func VolumesOn(status *api.Status, id string) (left []string) {
	for _, v := range status.Volumes {
		holder := slices.ContainsFunc(v.Replicas, func(r api.VolumeReplica) bool { return r.Cell == id && r.Member })
		unsettled := v.State == "starting" || v.Committed.Epoch < v.Epoch
		spare, votes := spareVoters(&v, id)

		switch {
		case v.Owner == id || (holder && unsettled):
			left = append(left, fmt.Sprintf("volume %s (%s)", v.Name, v.State))
		case votes && spare < 0:
			left = append(left, fmt.Sprintf("volume %s (its writes need this cell until another replica has caught up; "+
				"bring one back or add a cell)", v.Name))
		}
	}
	return left
}

// NoteKeptVolumes tells the operator that deleting workloads has kept their volumes. status is from before that, and
// may be nil.
func NoteKeptVolumes(a *client.App, status *api.Status, deletedKeys []string) {
	if status == nil {
		return
	}

	for _, v := range status.Volumes {
		var deleted, remaining []string
		for _, key := range v.Workloads {
			if slices.Contains(deletedKeys, key) {
				deleted = append(deleted, client.NameOf(key))
			} else {
				remaining = append(remaining, client.NameOf(key))
			}
		}

		switch {
		case v.Owner == "" || len(deleted) == 0:
		case len(remaining) > 0:
			a.Talk("colloid: volume %s is kept, and is still used by %s", v.Name, strings.Join(remaining, ", "))
		default:
			a.Talk("colloid: volume %s is kept; `%s` deletes the data of all mounts of %s",
				v.Name, cmdline.Format("colloid volumes rm %s", v.Name), strings.Join(deleted, ", "))
		}
	}
}

var backupAlarms = []api.AlarmCode{api.AlarmBackupDamaged, api.AlarmBackupFailing, api.AlarmBackupOverdue, api.AlarmBackupStale}
