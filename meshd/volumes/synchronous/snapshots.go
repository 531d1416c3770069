package synchronous

import (
	"cmp"
	"fmt"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/blockpb"
	"colloid.net/ipc/volumepb"
)

// commandRetention tells blockd which snapshots to keep. None expires if not even a stopped workload uses the volume.
func (g *group) commandRetention(command *blockpb.Desired) {
	d := g.demand
	if d == nil {
		d = g.volumes.Declared(g.name)
	}
	if len(d.Keys) == 0 {
		return
	}

	command.Keep = cmp.Or(d.Keep, workload.VolumeKeepDefault)
	command.HistoryHours = cmp.Or(d.HistoryHours, workload.VolumeHistoryDefault)
	if g.local.GetHistory().GetSizeMib() == 0 {
		return // only an owner with snapshots needs the rest
	}

	command.ReleaseGood = g.volumes.IsReleaseGood(d)
	if g.config.BackedUpSince == nil {
		return
	}
	if since := g.config.BackedUpSince(g.name); !since.IsZero() {
		command.BackedUpSince = since.UnixNano()
	}
}

// snapshots returns what the owner has last said about the snapshots, or nil.
func (t triage) snapshots() *blockpb.History {
	_, report := t.owner()
	return report.GetStatus().GetHistory()
}

func snapshotName(number uint64) string { return fmt.Sprintf("%.6x", volumepb.SnapshotID(number)) }

// protectedHint names the protected snapshots of a volume that is short of space, if deleting them would help. Otherwise it is "".
func (t triage) protectedHint() string {
	h := t.snapshots()
	if h.GetLargest() == 0 {
		return ""
	}

	remove := cmdline.Format("colloid volumes rm-snapshot %s %s", t.name, snapshotName(h.Largest))
	if h.LargestMib == 0 {
		return "Protected snapshots need space for every change, but deleting the largest one with `" + remove + "` frees less than 1 MiB."
	}
	return fmt.Sprintf("Protected snapshots keep %d MiB of old data, and need more space for every change. "+
		"If you can do without the largest snapshot, free %d MiB with `%s`.",
		h.ProtectedMib, h.LargestMib, remove)
}

// reportSnapshots raises the alarms for endangered, lost and damaged snapshots.
func (r reporter) reportSnapshots() {
	h := r.triage.snapshots()
	if h == nil {
		return
	}

	if h.AtRisk != 0 {
		r.raise(api.AlarmVolumeSnapshotAtRisk.Warning(
			fmt.Sprintf("the snapshot %s, from before an update or a restore, will be deleted when the disks run short of space",
				snapshotName(h.AtRisk)),
			fmt.Sprintf("If you may still need its data, free some space on the volume's hosts, or run `%s`.",
				cmdline.Format("colloid volumes export %s old.tar --snapshot %s", r.name, snapshotName(h.AtRisk)))))
	}

	if h.Lost != nil {
		text := fmt.Sprintf("the protected snapshot %s was deleted, because the volume needed its disk space", snapshotName(*h.Lost))
		remedy := "Free some space on the volume's hosts"
		if *h.Lost == 0 {
			text = "all snapshots were lost, because their list was damaged on every replica"
			remedy = "Check the disks of the volume's hosts"
		}

		r.raise(api.AlarmVolumeSnapshotLost.Critical(text,
			fmt.Sprintf("%s. Then take a new snapshot with `%s`, "+
				"which clears this alarm.", remedy, cmdline.Format("colloid volumes snapshot %s", r.name))))
	}

	if h.DamagedCount > 0 {
		severity := api.Warning
		if h.DamagedProtected {
			severity = api.Critical
		}

		r.raise(api.AlarmVolumeSnapshotDamaged.New(severity,
			fmt.Sprintf("%d of the snapshots may have wrong or missing data, including %s", h.DamagedCount, snapshotName(h.Damaged)),
			fmt.Sprintf("The damage may affect no file, so try to export a snapshot that you need, or else use a backup. "+
				"`%s` marks the damaged snapshots. To delete this snapshot, run `%s`.",
				cmdline.Format("colloid volumes history %s", r.name),
				cmdline.Format("colloid volumes rm-snapshot %s %s", r.name, snapshotName(h.Damaged)))))
	}
}
