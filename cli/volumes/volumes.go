package volumes

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/projects"
	"colloid.net/ipc/api"
)

// PrintList prints the table of volumes and their alarms.
func PrintList(a *client.App, status *api.Status) error {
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
			room = volumeSize(v.RoomBytes)
		}
		if v.HistoryBytes > 0 { // a new owner measures the history only when it mounts the volume
			history = volumeSize(v.HistoryBytes)
		}

		if projects.IsTied(status, v) {
			v.Failover = "none"
		}

		t.Row(v.Name, kindOf(&v), string(v.State), output.OrDash(client.CellName(status, v.Owner)), size, history, room,
			output.OrDash(v.Failover), atRisk, snapshotInterval(&v), backupAge(status, &v), output.OrDash(strings.Join(replicas, ", ")))
	}

	if err := t.Flush(); err != nil {
		return err
	}

	printVolumeAlarms(a, status)
	return nil
}

func printVolumeAlarms(a *client.App, status *api.Status) {
	for _, alarm := range client.CondenseAlarms(status.Alarms) {
		aboutBackups := slices.Contains(backupAlarms, alarm.Code) || alarm.Item == api.ProtectionBackups
		if alarm.Volume != "" || aboutBackups {
			a.Talk("%s: %s", alarm.Severity, client.WithHostNames(status, alarm.Text))
			if alarm.Hint != "" {
				a.Talk("  %s", client.WithHostNames(status, alarm.Hint))
			}
		}
	}
}

func snapshotInterval(v *api.VolumeStatus) string {
	if v.SnapshotSeconds == 0 {
		return "-"
	}
	return output.Duration(int64(v.SnapshotSeconds))
}

func backupAge(status *api.Status, v *api.VolumeStatus) string {
	if v.LastBackup.IsZero() {
		return "none"
	}

	age := output.Duration(int64(max(0, time.Since(v.LastBackup).Seconds())))
	isStretched := !slices.ContainsFunc(status.Backups, func(h api.BackupHost) bool { return h.EverySeconds >= v.BackupSeconds })
	if isStretched {
		age += " (every " + output.Duration(int64(v.BackupSeconds)) + ")"
	}
	if !v.BackupVerified.IsZero() {
		age += ", checked " + output.Duration(int64(max(0, time.Since(v.BackupVerified).Seconds()))) + " ago"
	}
	return age
}

func volumeSize(bytes uint64) string { return output.Size(bytes) }

// findVolume accepts a name from "colloid volumes", or a group or workload that has only one.
func findVolume(status *api.Status, name string) (api.VolumeStatus, error) {
	isNamed := func(key string) bool { return key == name || strings.HasSuffix(key, "."+name) }

	// A volume does not list its workloads while they are stopped.
	prefixes := []string{name + "-"}
	for _, w := range status.Workloads {
		if isNamed(w.Key) && w.Replicas == 0 && w.VolumeGroup != "" {
			prefixes = append(prefixes, w.VolumeGroup+"-")
		}
	}

	var matches []api.VolumeStatus
	for _, v := range status.Volumes {
		if v.Name == strings.Replace(name, "/", "-", 1) {
			return v, nil
		}
		if slices.Contains(prefixes, strings.TrimRight(v.Name, "0123456789")) || slices.ContainsFunc(v.Workloads, isNamed) {
			matches = append(matches, v)
		}
	}

	// The two sides of a partition can each create a volume of another kind under one name.
	matches = slices.CompactFunc(matches, func(a, b api.VolumeStatus) bool { return a.Name == b.Name })
	switch len(matches) {
	case 0:
		return api.VolumeStatus{}, exit.Errorf(exit.Failed, "volume %s: not found\n  List the volumes with `colloid volumes`.", name)
	case 1:
		return matches[0], nil
	}

	return api.VolumeStatus{}, exit.Errorf(exit.Usage, "%s has %d volumes\n  Name one, such as %s.", name, len(matches), matches[0].Name)
}

// VolumesOn lists the volumes that are not yet safe from the loss of a cell that is being drained.
func VolumesOn(status *api.Status, id string) (left []string) {
	var needed []string
	for _, v := range status.Volumes {
		holder := slices.ContainsFunc(v.Replicas, func(r api.VolumeReplica) bool { return r.Cell == id && r.Member })
		unsettled := v.State == "starting" || v.Committed.Epoch < v.Epoch
		spare, votes := spareVoters(&v, id)

		switch {
		case v.Owner == id && v.State == api.VolumeOK:
			left = append(left, "volume "+v.Name)
		case v.Owner == id || (holder && unsettled):
			left = append(left, fmt.Sprintf("volume %s (%s)", v.Name, v.State))
		case votes && spare < 0:
			needed = append(needed, "volume "+v.Name)
		}
	}

	if len(needed) > 0 {
		left = append(left, strings.Join(needed, " and ")+" (writes need this host until another replica has caught up; "+
			"bring a missing host back, or add a host)")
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

var backupAlarms = []api.AlarmCode{
	api.AlarmBackupDamaged, api.AlarmBackupFailing, api.AlarmBackupLacksSectors, api.AlarmBackupNewer, api.AlarmBackupOverdue,
	api.AlarmBackupStale,
}
