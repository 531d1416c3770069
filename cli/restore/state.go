package restore

import (
	"context"
	"maps"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/timetext"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

// clockSkewMax is how far the clock of the operator's machine may be from those of the hosts.
const clockSkewMax = 5 * time.Minute

// State is the data that some volumes had at one time.
type State struct {
	Time    time.Time              // of its newest part
	Volumes map[string]VolumeState // by name; it may lack some
	// Backup is the one that has the data, or nil if the hosts have it. Definitions are those of the project in that backup.
	Backup      *api.Backup
	Definitions []api.BackupDefinition

	isPresent bool   // its snapshots were taken by this command
	release   uint32 // the one to which this state belongs, or 0
}

// VolumeState is one volume's part of a State.
type VolumeState struct {
	Source volumes.Source
	Time   time.Time
	Bytes  uint64 // of its files

	round, until time.Time // see volumes.Snapshot; they may be zero
}

// AtUsage describes the flag that ParseAt reads.
const AtUsage = "use the newest state up to this `TIME`, such as 2h or 3d (ago), \"2026-03-01 14:30\" or 2026-03-01T13:30:00Z"

// ParseAt returns the latest instant that the value of --at allows. See [timetext.ParseTime] for its spellings.
func ParseAt(text string, now time.Time) (time.Time, error) {
	if ago, err := timetext.ParseDuration(text); err == nil {
		return now.Add(-ago), nil
	}

	at, err := timetext.ParseTime(text, now)
	switch {
	case err != nil:
		return at, exit.Errorf(exit.Usage, "--at is %.60q, %v", text, err)
	case at.After(now.Add(clockSkewMax)):
		return at, exit.Errorf(exit.Usage, "--at %s is in the future: it is now %s", at.Format(time.RFC3339), now.Format(time.RFC3339))
	case at.Nanosecond() == 0:
		return at.Add(time.Second - 1), nil // listings cut the fraction off, and their times must select their own rows
	}
	return at, nil
}

// releaseIn returns the release that was running in the state, or nil if that is unknown or no longer retained.
func (st State) releaseIn(h *deploy.History) *api.Release {
	for i, release := range h.Releases {
		var wasRunning bool
		switch {
		case st.Backup != nil:
			wasRunning = st.hasDefinitionsOf(release)
		case st.release != 0:
			wasRunning = release.Number == st.release
		case !release.Time.After(st.Time):
			// The last good release outlasts those that followed it, and one of those may have been running.
			if i > 0 && h.Releases[i-1].Number > release.Number+1 {
				return nil
			}
			wasRunning = true
		}

		if wasRunning {
			return &h.Releases[i]
		}
	}

	return nil
}

func (st State) hasDefinitionsOf(release api.Release) bool {
	isInRelease := func(d api.BackupDefinition) bool {
		saved, _ := workload.Decode(d.Spec)
		return slices.ContainsFunc(release.Revisions, func(r api.Revision) bool {
			spec, _ := workload.Decode(r.Spec)
			return r.Key == d.Key && workload.SameRevision(spec, saved)
		})
	}

	isForeign := func(d api.BackupDefinition) bool { return !isInRelease(d) }
	return len(st.Definitions) == len(release.Revisions) && !slices.ContainsFunc(st.Definitions, isForeign)
}

// Snapshots holds the snapshots of some volumes, by name and newest first.
type Snapshots map[string][]*volumes.Snapshot

// readSnapshots returns the snapshots that volumes can be restored to. It returns the first error, but reads all that it can.
func readSnapshots(ctx context.Context, s *client.Session, status *api.Status, names []string) (all Snapshots, failure error) {
	all = Snapshots{}
	for _, name := range names {
		list, err := volumes.Snapshots(ctx, s, status, name)
		if failure == nil {
			failure = err
		}

		// The writes of a branch have never been part of the volume's history.
		list = slices.DeleteFunc(list, func(s *volumes.Snapshot) bool { return s.Branch || s.Untrusted })
		slices.SortStableFunc(list, func(a, b *volumes.Snapshot) int { return b.Time.Compare(a.Time) })
		all[name] = list
	}

	return all, failure
}

// newest returns the state that consists of each volume's newest acceptable snapshot.
func (all Snapshots) newest(accepts func(volume string, s *volumes.Snapshot) bool) State {
	st := State{Volumes: map[string]VolumeState{}}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		at := slices.IndexFunc(all[name], func(s *volumes.Snapshot) bool { return accepts(name, s) })
		if at < 0 {
			continue
		}

		s := all[name][at]
		st.Volumes[name] = VolumeState{s.Source(name), s.Time, s.Bytes, s.Round, s.Until}
		if s.Time.After(st.Time) {
			st.Time = s.Time
			st.release = s.Label.Release
		}
	}

	return st
}

// upTo returns each volume's newest state up to a time. A project's restore counts only once it has replaced its last volume.
func (all Snapshots) upTo(limit time.Time) State {
	isUnfinished := map[string]bool{} // by the ID of a restore
	for _, list := range all {
		for _, s := range list {
			if s.Reason == volumepb.ReasonAfterRestore && s.Label.ID != "" && s.Time.After(limit) {
				isUnfinished[s.Label.ID] = true
			}
		}
	}

	// Scheduled snapshots continue during a restore, and their rounds then mix replaced volumes with others.
	isPartOfMixture := map[*volumes.Snapshot]bool{}
	for _, list := range all {
		var hasBegun bool
		for _, s := range slices.Backward(list) {
			isStep := isUnfinished[s.Label.ID]
			isPartOfMixture[s] = hasBegun || (isStep && s.Reason == volumepb.ReasonAfterRestore)
			hasBegun = hasBegun || isStep
		}
	}

	return all.newest(func(_ string, s *volumes.Snapshot) bool { return !s.Time.After(limit) && !isPartOfMixture[s] })
}

// isOf reports whether a snapshot has the label of a release.
func isOf(release api.Release, s *volumes.Snapshot) bool {
	// The numbers start again some minutes after a project has been deleted, but its volumes may remain.
	return s.Label.Release == release.Number && release.Time.Sub(s.Time) < clockSkewMax
}

// ending selects the snapshots with the last data that a release has written.
type ending struct {
	release api.Release
	// run is the first snapshot of the release's last hour that precedes a job with a newer image, such as a migration. older is the
	// last such snapshot before that hour. Both may be nil.
	run, older *volumes.Snapshot
}

func (e ending) includes(_ string, s *volumes.Snapshot) bool {
	if e.run != nil {
		return s.Label == e.run.Label
	}
	return isOf(e.release, s) && s.Reason != volumepb.ReasonAfterRestore && s.Reason != volumepb.ReasonBeforeRun
}

// endOf finds the end of a release.
func (all Snapshots) endOf(release api.Release) ending {
	e := ending{release: release}
	list := slices.Concat(slices.Collect(maps.Values(all))...)
	slices.SortFunc(list, func(a, b *volumes.Snapshot) int { return b.Time.Compare(a.Time) })

	// If a restore has ended the release, the way back must undo exactly that restore.
	last := slices.IndexFunc(list, func(s *volumes.Snapshot) bool { return e.includes("", s) })
	if last < 0 || list[last].Reason != volumepb.ReasonBeforeRelease {
		return e
	}

	for _, s := range list[last:] {
		switch {
		case s.Reason != volumepb.ReasonBeforeRun || !isOf(release, s) || e.includes("", s):
		case list[last].Time.Sub(s.Time) <= volumepb.RunWindow:
			e.run = s
		case e.older == nil:
			e.older = s
		}
	}
	return e
}

// describe tells the operator if the data is older than the end of the release, or may have to be.
func (e ending) describe(r *Restore) {
	if e.run != nil {
		r.note("The data is from %s, just before a one-off job ran the image of a later release.", formatTime(e.run.Time))
	}
	if e.older != nil {
		r.note("warning: a one-off job also ran a new image at %s, and its changes stay\n  To undo that job too, run `%s`.",
			formatTime(e.older.Time), cmdline.Format("colloid restore %s --at %s", e.release.Project, e.older.Time.Format(time.RFC3339Nano)))
	}
}

// ProjectVolumes returns the names of the volumes that a project uses, or has used in a retained release. Host directories
// are left out.
func ProjectVolumes(s *client.Session, project string) (names []string, err error) {
	return client.Agree(s, "the volumes of "+project, func(host *client.Session) ([]string, error) {
		status, err := host.Status()
		if err != nil {
			return nil, err
		}

		h, err := deploy.ReadHistory(host, status, project)
		if err != nil {
			return nil, err
		}
		return h.AllVolumes(), nil
	})
}

// dataOf returns the time of the data with which a release can return, or zero. Two hosts must store all of it.
func (all Snapshots) dataOf(h *deploy.History, release api.Release) time.Time {
	end := all.endOf(release)
	st := all.newest(func(volume string, s *volumes.Snapshot) bool {
		return end.includes(volume, s) && s.IsReplicated(plan.FindVolume(h.Status, volume))
	})

	names := h.VolumesOf(deploy.SpecsOf(release))
	isMissing := func(name string) bool {
		_, slot := workload.SplitVolumeGroup(name)
		_, isCovered := st.Volumes[name]
		return slot == 0 && !isCovered
	}
	if len(names) == 0 || slices.ContainsFunc(names, isMissing) {
		return time.Time{}
	}
	return st.Time
}
