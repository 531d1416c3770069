package restore

import (
	"slices"

	"colloid.net/cli/backups"
	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
)

// checkDoubts refuses to take some volumes from a backup if the operator may well prefer another one, and has not chosen.
// restoreFrom returns the command that restores a backup.
func (c choice) checkDoubts(listed []api.Backup, b api.Backup, names []string, restoreFrom func(id string) string) error {
	isChosen := (c.from == b.ID && !c.isRebuild) || !c.at.IsZero()
	for _, name := range names {
		v, _ := b.Volume(name)
		newer := slices.IndexFunc(listed, func(other api.Backup) bool { return len(v.Newer) > 0 && other.ID == v.Newer[0] })
		if newer >= 0 && !isChosen {
			return exit.Errorf(exit.Failed, "nothing was changed, because volume %s had gone back in time before backup %s was made\n"+
				"  For the newer data, from %s, run `%s`.\n  For the older data and all writes to it since, run `%s`.",
				name, b.ID, backups.DescribeTime(listed[newer].Time), restoreFrom(v.Newer[0]), restoreFrom(b.ID))
		}
		if v.Loss == nil || c.acceptsDamage {
			continue
		}

		err := exit.Errorf(exit.Failed, "nothing was changed, because backup %s has all data of volume %s except %v\n"+
			"  To restore that backup with zeros in those sectors, run `%s --accept-damage`.", b.ID, name, v.Loss, restoreFrom(b.ID))
		intact, exists := lastIntact(listed, b, names)
		if !exists {
			return exit.WithLine(err, "  No earlier backup is intact.")
		}
		return exit.WithLine(err, "  For the last intact backup, from "+backups.DescribeTime(intact.Time)+", run `"+restoreFrom(intact.ID)+"`.")
	}
	return nil
}

// lastIntact returns the newest backup before another that has all data of some volumes.
func lastIntact(listed []api.Backup, before api.Backup, names []string) (_ api.Backup, exists bool) {
	for _, b := range listed {
		hasGap := slices.ContainsFunc(names, func(name string) bool { return !b.HasIntactVolume(name) })
		if precedes(b, before) && !hasGap {
			return b, true
		}
	}
	return api.Backup{}, false
}
