package backup

import (
	"context"
	"encoding/hex"
	"log/slog"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

// A host that is restored from a disk image cannot notice that by itself, and its old data would become the newest backup. But the
// repository then has a snapshot that is not in the volume's lineage. From then on, each backup of the volume names the backup with
// that snapshot, until the operator has chosen between the two.

const (
	// newerMax limits api.BackupVolume.Newer.
	newerMax = 8
	// lineageInterval is how often watchLineages looks at the volumes. It gives up on those that are not served within bootTime.
	lineageInterval = 5 * time.Second
	bootTime        = 10 * time.Minute
)

// isForgottenBy reports whether a lineage ought to have the state's snapshot, and lacks it.
func (s state) isForgottenBy(lineage *volumepb.Lineage) bool {
	if s.Serial > lineage.Last {
		return true
	}

	id, _ := hex.DecodeString(s.Content) // an invalid one has no number
	number, age := volumepb.SnapshotNumber(id), lineage.Last-s.Serial
	if number == 0 || age >= uint64(len(lineage.Marks)) {
		return false // it had no snapshot, or is too old to tell
	}
	return uint16(lineage.Marks[len(lineage.Marks)-1-int(age)]) != uint16(number)
}

// newerThan returns api.BackupVolume.Newer for the present data of a volume whose last saved state this is. lineage may be nil.
func (s state) newerThan(present api.Generation, lineage *volumepb.Lineage) []string {
	switch {
	case s.in == nil || s.Generation.Volume != present.Volume:
		return nil
	case lineage == nil:
		return s.Newer
	case s.Serial < lineage.Start:
		return nil // a backup has been restored since
	case s.Generation != present && !s.Lone:
		return s.Newer // the operator has promoted another replica, and has accepted its loss
	case s.isForgottenBy(lineage) && len(s.Newer) < newerMax:
		return append(slices.Clone(s.Newer), s.in.ID)
	}
	return s.Newer
}

// undecided returns the newest backup of each volume that has gone back in time, and the backups with its newer data.
func (c catalog) undecided() (found catalog) {
	byID, last := c.byID(), c.last()
	for name, s := range c.states() {
		stillExists := s.in.ID == last.ID || slices.Contains(last.Missing, name)
		for _, id := range s.Newer {
			if stillExists && byID[id] != nil {
				found = append(found, s.in, byID[id])
			}
		}
	}
	return found
}

// watchLineages has a backup made early if that will raise or clear the alarm about a newer backup, which could otherwise take a
// whole interval. It examines each volume once after the unit's start, and then only while the volume has that alarm.
func (u *unit) watchLineages(ctx context.Context) {
	isExamined := map[string]bool{}
	for began := time.Now(); ctx.Err() == nil; sleep(ctx, lineageInterval) {
		var newest catalog
		u.update(func(s *schedule, now time.Time) {
			isOwn := func(e *entry) bool { return e.Cluster == s.cluster && !e.IsFromTheFuture(now) }
			if e := s.catalog.newest(isOwn); e != nil && e.ID != s.outdated {
				newest = catalog{e}
			}
		})

		for name, saved := range newest.states() {
			isDue := len(saved.Newer) > 0 || (!isExamined[name] && time.Since(began) < bootTime)
			if saved.DiskSize != 0 && isDue {
				isExamined[name] = u.examineLineage(ctx, saved)
			}
		}
	}
}

// examineLineage reports whether it could compare a volume with its last saved state.
func (u *unit) examineLineage(ctx context.Context, saved state) bool {
	generation, lineage, err := u.source.lineageOf(ctx, saved.Name)
	if lineage == nil {
		slog.Debug("cannot compare a volume with its backup yet", "volume", saved.Name, "error", err)
		return false
	}

	hadNewer, hasNewer := len(saved.Newer) > 0, len(saved.newerThan(generation, lineage)) > 0
	if hasNewer != hadNewer {
		u.update(func(s *schedule, _ time.Time) { s.outdate(saved.in.ID) })
	}
	return true
}

// lineageOf returns no lineage for a volume that is not served, because mounting it is not worth that.
func (s source) lineageOf(ctx context.Context, name string) (api.Generation, *volumepb.Lineage, error) {
	status, err := s.status()
	if err != nil || !slices.ContainsFunc(status.Volumes, func(v api.VolumeStatus) bool { return v.Name == name && v.Serving }) {
		return api.Generation{}, nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, servingTimeoutMin)
	defer cancel()

	v, err := s.openVolume(ctx, name)
	if err != nil {
		return api.Generation{}, nil, err
	}
	defer v.close()

	reply, err := v.call(ctx, &volumepb.Request{Operation: volumepb.Operation_OPERATION_HISTORY}, nil)
	return v.Generation, reply.GetLineage(), err
}
