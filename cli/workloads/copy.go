package workloads

import (
	"cmp"
	"context"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/volumes"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// StateFinder returns the newest state of a project's volumes up to a time, from the hosts or else from a backup.
type StateFinder func(ctx context.Context, s *client.Session, project string, names []string, at time.Time) (State, error)

// copyFlags are the flags with which `colloid apply` starts a project on another's data.
type copyFlags struct {
	from      string
	at        time.Time // zero for the present data
	findState StateFinder
}

// complete checks the flags, and adds the value of --at.
func (c *copyFlags) complete(at string) (err error) {
	switch {
	case c.from == "" && at != "":
		return exit.Errorf(exit.Usage, "--at requires --data-from")
	case c.from != "" && !workload.ValidName(c.from):
		return exit.Errorf(exit.Usage, "--data-from is %.80q, expected the name of a project", c.from)
	case at != "":
		c.at, err = ParseAt(at, time.Now())
	}
	return err
}

// applyCopy is like apply for a project that does not exist yet.
func (f applyFlags) applyCopy(ctx context.Context, a *client.App, all []desired, orphans []string) error {
	var exists bool
	err := a.With(func(s *client.Session) error {
		project, err := f.copy.projectOf(all)
		if err != nil {
			return err
		}

		exists, err = f.continueCopy(ctx, s, project)
		if err != nil || exists {
			return err
		}
		return f.createCopy(ctx, s, project, all)
	})
	if err != nil || !exists {
		return err
	}

	return f.apply(ctx, a, all, orphans)
}

func (c copyFlags) projectOf(all []desired) (string, error) {
	projects := map[string]bool{}
	for _, d := range all {
		projects[d.spec.ProjectName(d.key)] = true
	}

	switch {
	case len(projects) != 1:
		return "", rejected("--data-from needs files with exactly one project")
	case projects[c.from]:
		return "", rejected("the copy of " + c.from + " needs a name of its own: set one with -p")
	}
	return slices.Collect(maps.Keys(projects))[0], nil
}

// continueCopy reports whether the project exists. A pipeline repeats its command, so that must neither fail nor overwrite.
func (f applyFlags) continueCopy(ctx context.Context, s *client.Session, project string) (exists bool, err error) {
	interrupted, err := FindInterrupted(s, project)
	if err != nil {
		return false, err
	}

	if len(interrupted) > 0 {
		i := interrupted[0]
		if i.plans[0].From != f.copy.from || f.dryRun {
			return false, errBeingRestored(project)
		}

		s.App.Talk("finishing the interrupted copy")
		return true, i.Finish(ctx, s, RestoreOptions{Timeout: f.wait.timeout})
	}

	specs, err := storedSpecs(s)
	for key, spec := range specs {
		if spec.ProjectName(key) == project {
			s.App.Talk("warning: %s exists, so it keeps its data; for a new copy, first run `colloid delete -p %[1]s --volumes`", project)
			return true, nil
		}
	}
	return false, err
}

func (f applyFlags) createCopy(ctx context.Context, s *client.Session, project string, all []desired) error {
	ask := func(host *client.Session) (rollbackChoice, error) {
		c, err := Restoration{Project: project}.choose(host)
		return rollbackChoice{history: c.history}, err
	}
	choice, err := client.AgreeOn(s, "the state of "+project, ask, rollbackChoice.conclusionWithData)
	if err != nil {
		return err
	}

	r, err := newRestore(s, choice.history, "copy of "+f.copy.from)
	if err != nil {
		return err
	}

	r.plan.From = f.copy.from
	r.steps, err = plan(s, all)
	if err != nil {
		return err
	}
	if err := cmp.Or(r.addSteps(), r.validate(s), checkSeen(r.steps, f.seen)); err != nil {
		return err
	}

	sources, err := r.matchVolumes(s.App)
	if err != nil {
		return err
	}

	warnOfDenials(ctx, s.App, r.steps)
	announcePorts(s.App, r.steps)
	if f.dryRun && f.format == client.FormatJSON {
		return printPlanJSON(s.App, r.steps, f.force)
	}
	if f.dryRun {
		for _, name := range slices.Sorted(maps.Keys(sources)) {
			s.App.Talk("volume %s would get the data of %s", name, sources[name])
		}
		return printPlan(s.App, r.steps, f.force)
	}

	if err := r.chooseCopiedData(ctx, s, f.copy, sources); err != nil {
		return err
	}
	if f.file != "" {
		r.plan.Commit = gitCommit(filepath.Dir(f.file))
	}

	d, incomplete, err := beginRestores(ctx, s, []*Restore{r}, f.wait.timeout)
	if err != nil {
		return err
	}

	// Only the volumes that the original is known to lack are filled from local directories.
	filler := newFiller(s.App, all, f.wait.timeout)
	filler.Pending = slices.DeleteFunc(filler.Pending, func(fill *volumes.Fill) bool {
		if _, isCopied := r.state.Volumes[fill.Group]; !isCopied {
			return false
		}

		members, err := volumes.Members(ctx, s, d.status, fill.Group)
		return err != nil || slices.Contains(members, fill.Volume)
	})
	if err := filler.FillRemaining(ctx, s); err != nil {
		return err
	}
	return cmp.Or(d.finish(ctx, s, f.wait), incomplete)
}

// matchVolumes returns, for each volume group of the copy, the one whose data it gets. A group is named after one of its
// volumes, and those begin with the name of their project.
func (r *Restore) matchVolumes(a *client.App) (sources map[string]string, err error) {
	status, project, from := r.history.status, r.plan.Project, r.plan.From
	sources = map[string]string{}
	var groups []string
	for _, st := range r.steps {
		if names := st.spec.HostDirectories(); len(names) > 0 {
			return nil, rejected(client.NameOf(st.key) + " mounts the host directory " + names[0] + ", which cannot be copied: " +
				"use a volume of the project in the copy")
		}

		for slot := range max(st.spec.Replicas, 1) {
			if len(st.spec.Volumes) == 0 {
				break
			}

			name := st.spec.VolumeGroup(st.key, slot)
			if v := findVolume(status, name); v != nil && isUsedOutside(status, v, project) {
				return nil, rejected("volume " + name + " belongs to another project, and a copy needs volumes of its own: " +
					"remove its `name:`, or make that depend on the project")
			} else if v != nil {
				return nil, rejected("volume " + name + " exists, and a copy never overwrites one: if an earlier copy has left it, " +
					"run `colloid volume rm " + name + "`")
			}

			groups = append(groups, name)
			if source := findOriginal(status, st, slot, project, from); source != "" {
				sources[name] = source
			}
		}
	}

	if len(sources) == 0 {
		return nil, rejected("project " + from + " has no volume that corresponds to one of " + project + ": see `colloid volumes`; " +
			"a deploy key needs `colloid trust add --copy " + from + "`")
	}

	slices.Sort(groups)
	for _, name := range slices.Compact(groups) {
		if sources[name] == "" {
			a.Talk("warning: volume %s starts empty, because %s has none like it", name, from)
		}
	}
	return sources, nil
}

// findOriginal returns the volume group of another project that corresponds to one of a workload's, or "".
func findOriginal(status *api.Status, st step, slot uint16, project, from string) string {
	names := []string{st.spec.GroupName(st.key)}
	for _, v := range st.spec.Volumes {
		names = append(names, v.Name)
	}

	for _, name := range names {
		rest, isOwn := strings.CutPrefix(name, project)
		if !isOwn || (rest != "" && rest[0] != '-') {
			continue
		}

		original := (&workload.Spec{Group: from + rest}).VolumeGroup("", slot)
		if v := findVolume(status, original); v != nil && !isUsedOutside(status, v, from) {
			return original
		}
	}

	return ""
}

// isUsedOutside reports whether a workload of any other project uses a volume, even if it is stopped.
func isUsedOutside(status *api.Status, v *api.VolumeStatus, project string) bool {
	group, _ := workload.SplitVolumeGroup(v.Name)
	return slices.ContainsFunc(status.Workloads, func(w api.WorkloadStatus) bool {
		return w.VolumeGroup == group && projectOf(w.Key, w.Project) != project
	})
}

// chooseCopiedData finds or takes the snapshots of the original volumes.
func (r *Restore) chooseCopiedData(ctx context.Context, s *client.Session, c copyFlags, sources map[string]string) error {
	originals := slices.Compact(slices.Sorted(maps.Values(sources)))
	st, err := c.stateOf(ctx, s, r.history.status, originals)
	if err != nil {
		return err
	}

	r.state = State{Time: st.Time, Volumes: map[string]VolumeState{}}
	for _, name := range slices.Sorted(maps.Keys(sources)) {
		original, isCovered := st.Volumes[sources[name]]
		if !isCovered && c.at.IsZero() {
			s.App.Talk("warning: volume %s starts empty, because %s has no data", name, sources[name])
			continue
		}
		if !isCovered {
			return exit.Errorf(exit.Failed, "volume %s has no state up to that time, so nothing was written: see `colloid volume "+
				"history %[1]s`", sources[name])
		}
		r.state.Volumes[name] = original
	}

	if err := r.chooseVolumes(false); err != nil {
		return err
	}
	for _, line := range r.Describe() {
		s.App.Talk("%s", line)
	}
	return nil
}

func (c copyFlags) stateOf(ctx context.Context, s *client.Session, status *api.Status, names []string) (State, error) {
	if !c.at.IsZero() {
		return c.findState(ctx, s, c.from, names, c.at)
	}

	taken, err := volumes.SnapshotForCopy(ctx, s, status, names)
	if err != nil {
		return State{}, exit.WithLine(err, "nothing was written")
	}

	all := Snapshots{}
	for i, snapshot := range taken {
		if snapshot != nil {
			all[names[i]] = []*volumes.Snapshot{snapshot}
		}
	}
	return all.newest(func(string, *volumes.Snapshot) bool { return true }), nil
}
