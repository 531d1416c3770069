package backups

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/volumes"
)

// Status implements controller.Controller. It lists the hosts that make backups, and adds to each volume the newest
// backup that any of them reports.
func (c *Controller) Status(status *api.Status) {
	others := len(status.Alarms)
	defer func() { api.MarkClusterWide(status.Alarms[others:]) }()

	var providers []string
	newest := map[string]api.BackupProgress{} // by volume
	for _, cell := range slices.Sorted(maps.Keys(c.records)) {
		h, ok := c.hostOf(cell)
		if !ok {
			continue
		}

		providers = append(providers, h.Cell)
		status.Backups = append(status.Backups, h)
		status.Alarms = append(status.Alarms, c.hostAlarms(cell, h)...)
		for i := range status.Volumes {
			v := &status.Volumes[i]
			progress := c.progressOf(cell, v.Name)
			if progress.Verified.After(v.BackupVerified) {
				v.BackupVerified = progress.Verified
			}
			if progress.Last.After(v.LastBackup) {
				newest[v.Name] = progress
				v.LastBackup = progress.Last
				v.BackupSeconds = max(h.EverySeconds, limitOf(v))
			}
		}
	}

	status.Alarms = append(status.Alarms, damageAlarms(status.Backups)...)
	for _, v := range status.Volumes {
		status.Alarms = append(status.Alarms, volumeAlarms(status, v, newest[v.Name])...)
	}
	if len(providers) > 0 {
		status.Protections = append(status.Protections, api.Protection{Name: api.ProtectionBackups, Cells: providers})
	}
	if len(c.workloads) == 0 || len(status.Backups) == 0 {
		return // no backup is scheduled
	}

	overdue := overdueAlarms(status.Backups, c.host.Wall())
	status.Alarms = append(status.Alarms, overdue...)

	// If backups have stopped altogether, one alarm is enough.
	stale := c.staleAlarms(status)
	if len(overdue) == 0 || len(stale) < len(status.Volumes) {
		status.Alarms = append(status.Alarms, stale...)
	}
}

// volumeAlarms returns the alarms about the newest backup of a volume.
func volumeAlarms(status *api.Status, v api.VolumeStatus, newest api.BackupProgress) (alarms []api.Alarm) {
	if newest.Newer != "" {
		restore := cmdline.Format("colloid volumes restore %s --from %s", v.Name, newest.Newer)
		user := slices.IndexFunc(status.Workloads, func(w api.WorkloadStatus) bool {
			return w.Project != "" && slices.Contains(v.Workloads, w.Key)
		})
		if user >= 0 {
			restore = cmdline.Format("colloid restore %s --from %s", status.Workloads[user].Project, newest.Newer)
		}

		alarm := api.AlarmBackupNewer.Critical(
			fmt.Sprintf("the volume has gone back in time, and backup %s has newer data, from %s",
				newest.Newer, newest.NewerTime.UTC().Format(time.RFC3339)),
			fmt.Sprintf("Get that data back with `%s`, which keeps the current data as a snapshot. "+
				"This alarm then clears with the next backup, which begins by itself. "+
				"To go on with the older data, run `colloid backups now --accept-older`.", restore))
		alarms = append(alarms, volumes.Alarm(alarm, v.Name, v.Workloads))
	}

	if newest.Loss != "" {
		alarm := api.AlarmBackupLacksSectors.Warning("the newest backup has all data except "+newest.Loss,
			fmt.Sprintf("Replace or delete those files. If no file is named, run `%s`. Then run `colloid backups now`.",
				cmdline.Format("colloid volumes fsck %s --repair", v.Name)))
		alarms = append(alarms, volumes.Alarm(alarm, v.Name, v.Workloads))
	}
	return alarms
}

// progressOf returns what a cell reports about the backups of a volume, or the zero value.
func (c *Controller) progressOf(cell wire.CellID, volume string) (progress api.BackupProgress) {
	if json.Unmarshal([]byte(c.records[cell][volumePrefix+volume]), &progress) != nil {
		return api.BackupProgress{}
	}
	return progress
}

// BackedUpSince returns the time of a volume's oldest backup, or zero if its backups cannot be relied on. That is so while any
// host reports damage, and once they have ceased for days.
func (c *Controller) BackedUpSince(volume string) (since time.Time) {
	const ageMax = 49 * time.Hour // covers a missed daily backup

	for cell, records := range c.records {
		if member, isKnown := c.host.Member(cell); !isKnown || member.State == schema.Gone {
			continue
		}
		if records[damageSubject] != "" {
			return time.Time{}
		}

		progress := c.progressOf(cell, volume)
		isCurrent := !progress.First.IsZero() && c.host.Wall().Sub(progress.Last) < ageMax
		if isCurrent && (since.IsZero() || progress.First.Before(since)) {
			since = progress.First
		}
	}
	return since
}

// A volume's backup is stale once it is older than both staleIntervals intervals and staleMin.
const (
	staleIntervals = 3
	staleMin       = 30 * time.Minute
)

// staleAlarms returns an alarm for each volume that the backups have fallen behind. A backup that finds a volume unchanged
// advances its LastBackup, so idle volumes raise none. Only intervals that the operator has chosen excuse an old backup.
func (c *Controller) staleAlarms(status *api.Status) (alarms []api.Alarm) {
	mostFrequent := slices.MinFunc(status.Backups, func(a, b api.BackupHost) int { return cmp.Compare(a.EverySeconds, b.EverySeconds) })
	if mostFrequent.Shortened && mostFrequent.State != api.BackupDown {
		return nil
	}

	for _, v := range status.Volumes {
		age := c.host.Wall().Sub(v.LastBackup)
		if v.LastBackup.IsZero() || age <= staleMin {
			continue
		}

		seconds := max(mostFrequent.EverySeconds, limitOf(&v))
		if age <= staleIntervals*time.Duration(seconds)*time.Second {
			continue
		}

		text := "no backup has the data written since " + v.LastBackup.UTC().Format(time.RFC3339)
		hint := "Run `colloid backups now`. " +
			"If backups cannot keep up, lengthen their interval with `colloid cluster policy add backup 'every DURATION' --replace`."
		alarms = append(alarms, volumes.Alarm(api.AlarmBackupStale.Warning(text, hint), v.Name, v.Workloads))
	}

	return alarms
}

// limitOf returns the interval of a volume's snapshots if its backups cannot be more frequent, or 0. A synchronous
// volume takes a snapshot for each backup, because that pauses nothing.
func limitOf(v *api.VolumeStatus) uint32 {
	if v.Replication != api.ReplicationSync && v.SnapshotSeconds > workload.SyncEveryDefault {
		return v.SnapshotSeconds
	}
	return 0
}

// damageAlarms returns one alarm for each destination with damage, although all its hosts may report that.
func damageAlarms(hosts []api.BackupHost) (alarms []api.Alarm) {
	isReported := map[string]bool{}
	for _, h := range hosts {
		if h.Damage == "" || isReported[h.Destination] {
			continue
		}

		isReported[h.Destination] = true
		alarms = append(alarms, api.AlarmBackupDamaged.Critical(
			"backups in "+h.Destination+" failed their check on "+h.Cell+": "+h.Damage,
			"Run `colloid backups verify`, which prints the steps of the repair. "+
				"For a volume's file system, use `colloid volumes fsck VOLUME`.").ForItem(h.Destination))
	}

	for _, h := range hosts {
		if h.OldDamage == "" || isReported[h.Destination] {
			continue
		}

		isReported[h.Destination] = true
		alarms = append(alarms, api.AlarmBackupDamaged.Warning("earlier backups in "+h.Destination+" are damaged: "+h.OldDamage,
			"Run `colloid backups verify`, which prints the steps of the repair. "+
				"If the data is lost for good, this alarm stays until those backups expire.").ForItem(h.Destination))
	}
	return alarms
}

// hostAlarms returns the alarm about a backup unit that is down or failing.
func (c *Controller) hostAlarms(cell wire.CellID, h api.BackupHost) (alarms []api.Alarm) {
	member, _ := c.host.Member(cell)
	switch {
	case member.State == schema.Dead: // that has an alarm of its own
	case h.State == api.BackupDown:
		alarms = append(alarms, api.AlarmBackupFailing.Warning("backups to "+h.Destination+" are not running on "+h.Cell,
			"Check the backup service on that host with `systemctl status colloid-backup`.").ForCell(cell))
	case h.Problem != "":
		alarms = append(alarms, api.AlarmBackupFailing.Warning(
			"backups to "+h.Destination+" failed on "+h.Cell+": "+h.Problem,
			"Fix that cause. The host tries again by itself. To try at once, run `colloid backups now`.").ForCell(cell))
	}

	return alarms
}

// overdueAlarms returns one alarm for each destination of which no host knows a recent backup, or in which a host that
// can read it finds none. That way, a member that lies cannot overrule the others.
func overdueAlarms(hosts []api.BackupHost, now time.Time) (alarms []api.Alarm) {
	deciding := map[string]api.BackupHost{} // by destination

	// A host that is running and has no problem can read the destination, so its missed deadline is evidence.
	confirmsOverdue := func(h api.BackupHost) bool {
		return h.State != api.BackupDown && h.Problem == "" && !h.Overdue.IsZero() && !now.Before(h.Overdue)
	}

	// A host that fails and has seen no backup still allows the hours of a first backup, which would hide the others' deadline.
	knowsNothing := func(h api.BackupHost) bool { return h.Problem != "" && h.Last.IsZero() }

	// For each destination, the first host with such evidence decides, or else the one with the latest deadline.
	for _, h := range hosts {
		current, isSet := deciding[h.Destination]
		outranks := h.Overdue.After(current.Overdue)
		if isSet && knowsNothing(h) != knowsNothing(current) {
			outranks = knowsNothing(current) && !h.Overdue.IsZero()
		}
		if !confirmsOverdue(current) && (confirmsOverdue(h) || outranks) {
			deciding[h.Destination] = h
		}
	}

	for _, destination := range slices.Sorted(maps.Keys(deciding)) {
		h := deciding[destination]
		if now.Before(h.Overdue) {
			continue
		}

		last := "no backup is known"
		switch {
		case h.OverdueProjects != "":
			last = "the recent backups lack " + h.OverdueProjects
		case !h.Last.IsZero():
			last = "the last backup is from " + h.Last.UTC().Format(time.RFC3339)
		}

		alarms = append(alarms, api.AlarmBackupOverdue.Critical("backups to "+destination+" are overdue: "+last,
			"Make a backup with `colloid backups now`.").ForItem(h.Destination))
	}

	return alarms
}
