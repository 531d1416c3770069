package restore

import (
	"cmp"
	"context"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/cli/volumes"
	"colloid.net/cli/workloads"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// Copier implements workloads.Copier.
type Copier struct {
	from   string
	atText string
	at     time.Time // zero for the present data
	flags  deploy.Flags
	force  bool
	// sources has the original of each new volume, or is nil to match them by their names. None of those may then start empty.
	sources map[string]string
}

// Copy is a new project whose definitions come from no file.
type Copy struct {
	From, Project string
	Workloads     []Definition
	// Sources has the original of each of its volumes.
	Sources map[string]string
}

// CreateCopy starts a new project on a copy of another's present data.
func CreateCopy(ctx context.Context, s *client.Session, q Copy, flags deploy.Flags) error {
	var goal plan.Goal
	for _, definition := range q.Workloads {
		d, err := definition.desired()
		if err != nil {
			return exit.Wrap(client.NameOf(definition.Key), err)
		}

		d.Place, d.IsInspected = "the copy", true
		goal.Workloads = append(goal.Workloads, d)
	}

	d := &deploy.Deployment{Flags: flags}
	if len(q.Sources) == 0 {
		return d.Run(ctx, s, goal)
	}
	return (&Copier{from: q.From, flags: flags, sources: q.Sources}).createCopy(ctx, s, q.Project, d, goal)
}

// Register adds --data-from and --at.
func (c *Copier) Register(command *cobra.Command) {
	command.Flags().StringVar(&c.from, "data-from", "", "start a new project on a copy of the volumes of this `PROJECT`")
	command.Flags().StringVar(&c.atText, "at", "", "with --data-from, "+AtUsage)
	command.MarkFlagsMutuallyExclusive("data-from", "await-import")
}

// Parse checks the flags.
func (c *Copier) Parse() (err error) {
	switch {
	case c.from == "" && c.atText != "":
		return exit.Errorf(exit.Usage, "--at requires --data-from")
	case c.from != "" && !workload.ValidName(c.from):
		return exit.Errorf(exit.Usage, "--data-from is %.80q, expected the name of a project", c.from)
	case c.atText != "":
		c.at, err = ParseAt(c.atText, time.Now())
	}
	return err
}

// Apply creates the project as a copy. If the project exists, Apply deploys it as usual.
func (c *Copier) Apply(ctx context.Context, s *client.Session, d *deploy.Deployment, goal plan.Goal) error {
	c.flags = d.Flags
	c.force = goal.Force
	project, err := c.projectOf(goal.Workloads)
	if err != nil {
		return err
	}

	exists, err := c.continueCopy(ctx, s, project)
	if err != nil {
		return err
	}
	if exists {
		return d.Run(ctx, s, goal)
	}
	return c.createCopy(ctx, s, project, d, goal)
}

func (c *Copier) projectOf(all []plan.Desired) (string, error) {
	projects := map[string]bool{}
	for _, d := range all {
		projects[d.Spec.ProjectName(d.Key)] = true
	}

	switch {
	case len(projects) != 1:
		return "", exit.Rejected("--data-from needs files with exactly one project")
	case projects[c.from]:
		return "", exit.Rejected("the copy of " + c.from + " needs a name of its own\n  Set a project name with -p.")
	}
	return slices.Collect(maps.Keys(projects))[0], nil
}

// continueCopy reports whether the project exists. A pipeline repeats its command, so that must neither fail nor overwrite.
func (c *Copier) continueCopy(ctx context.Context, s *client.Session, project string) (exists bool, err error) {
	b := newBatch(ctx, s, Options{Timeout: c.flags.Wait.Timeout})
	interrupted, err := b.findInterrupted(project)
	if err := cmp.Or(err, b.results.err()); err != nil {
		return false, err
	}

	if len(interrupted) > 0 {
		i := interrupted[0]
		if i.plans[0].From != c.from || c.flags.DryRun {
			return false, exit.Errorf(exit.Failed, "%s", cmdline.BeingHeld(project, false))
		}

		s.App.Talk("finishing the interrupted copy")
		b.resume(i, workload.RestoreDone)
		return true, b.finish()
	}

	registers, err := s.ReadAll()
	if err != nil {
		return false, err
	}

	for key, spec := range registers.Specs() {
		if spec.ProjectName(key) == project {
			s.App.Talk("warning: %s exists, so it keeps its data\n  For a new copy, first run `%s`.",
				project, cmdline.Format("colloid delete -p %s --volumes", cmp.Or(spec.WrittenProject(), project)))
			return true, nil
		}
	}
	return false, nil
}

func (c *Copier) createCopy(ctx context.Context, s *client.Session, project string, d *deploy.Deployment, goal plan.Goal) error {
	ask := func(host *client.Session) (rollbackChoice, error) {
		c, err := Restoration{Project: project}.choose(host)
		return rollbackChoice{history: c.history}, err
	}
	choice, err := client.AgreeOn(s, "the state of "+project, ask, rollbackChoice.conclusionWithData)
	if err != nil {
		return err
	}

	r, err := newRestore(s, choice.history, "copy of "+c.from)
	if err != nil {
		return err
	}

	r.plan.From = c.from
	goal.CopyOf = c.from
	if err := r.judge(s, goal); err != nil {
		return err
	}

	sources, err := r.matchVolumes(s.App, c.sources)
	if err != nil {
		return err
	}

	if err := r.change.Review(c.flags); err != nil {
		return err
	}

	if c.flags.DryRun && c.at.IsZero() {
		sizes := map[string]uint64{}
		for _, name := range sources {
			sizes[name] = plan.FindVolume(r.history.Status, name).Bytes
		}
		if err := checkSpace(s.App, r.history.Status, sizes, c.force); err != nil {
			return err
		}
	}

	deploy.ReviewPolicy(ctx, s, r.change.Steps)
	if c.flags.DryRun {
		for _, name := range slices.Sorted(maps.Keys(sources)) {
			s.App.Talk("volume %s would get the data of %s", name, sources[name])
		}
		return r.change.PrintDryRun(c.flags.Format)
	}

	if err := r.chooseCopiedData(ctx, s, c, sources); err != nil {
		return err
	}
	if d.File != "" {
		r.plan.Commit = deploy.GitCommit(filepath.Dir(d.File))
	}

	b := newBatch(ctx, s, Options{c.flags.Wait.Enabled, c.flags.Wait.Timeout})
	b.begin(r)
	if err := b.results.err(); err != nil {
		return err
	}

	// Only the volumes that the original is known to lack are filled from local directories.
	filler := r.change.Filler(d.Sources, c.flags.Wait.Timeout)
	filler.Pending = slices.DeleteFunc(filler.Pending, func(fill *volumes.Fill) bool {
		if _, isCopied := r.state.Volumes[fill.Group]; !isCopied {
			return false
		}

		members, err := volumes.Members(ctx, s, b.released[project].Status, fill.Group)
		return err != nil || slices.Contains(members, fill.Volume)
	})
	if err := filler.FillRemaining(ctx, s); err != nil {
		return err
	}
	return b.finish()
}

// matchVolumes returns, for each volume group of the copy, the one whose data it gets. A group is named after one of its
// volumes, and those begin with the name of their project. known takes the place of that rule, unless it is nil.
func (r *Restore) matchVolumes(a *client.App, known map[string]string) (sources map[string]string, err error) {
	status, project, from := r.history.Status, r.plan.Project, r.plan.From
	sources = map[string]string{}
	var groups []string
	for _, st := range r.change.Steps {
		if names := st.Spec.Unreplicated(); len(names) > 0 {
			return nil, exit.Rejected(client.NameOf(st.Key) + " mounts the host directory " + names[0] + ", which cannot be copied\n" +
				"  Mount a named volume there in the copy.")
		}

		for slot := range max(st.Spec.Replicas, 1) {
			if len(st.Spec.Volumes) == 0 {
				break
			}

			name := st.Spec.VolumeGroup(st.Key, slot)
			if v := plan.FindVolume(status, name); v != nil && deploy.IsUsedOutside(status, v, project) {
				return nil, exit.Rejected("volume " + name + " belongs to another project, and a copy needs volumes of its own\n" +
					"  Remove the volume's `name:`, or begin that name or the service's `group:` with ${COMPOSE_PROJECT_NAME}.")
			} else if v != nil {
				return nil, exit.Rejected("volume " + name +
					" exists, and a copy never overwrites a volume\n  If the volume is left over from an earlier copy, run `" +
					cmdline.Format("colloid volumes rm %s", name) + "`")
			}

			groups = append(groups, name)
			if source := cmp.Or(known[name], findOriginal(status, st, slot, project, from)); source != "" {
				sources[name] = source
			}
		}
	}

	if len(sources) == 0 {
		return nil, exit.Rejected("project " + from + " has no volume that corresponds to one of " + project +
			"\n  Compare the names in `colloid volumes`. A deploy key also needs `" + cmdline.Format("colloid trust add NAME KEY --copy %s", from) + "`")
	}

	slices.Sort(groups)
	for _, name := range slices.Compact(groups) {
		if sources[name] == "" {
			a.Talk("warning: volume %s starts empty, because %s has no matching volume", name, from)
		}
	}
	return sources, nil
}

// findOriginal returns the volume group of another project that corresponds to one of a workload's, or "".
func findOriginal(status *api.Status, st *plan.Step, slot uint16, project, from string) string {
	names := []string{st.Spec.GroupName(st.Key)}
	for _, v := range st.Spec.Volumes {
		names = append(names, v.Name)
	}

	for _, name := range names {
		rest, isOwn := strings.CutPrefix(name, project)
		if !isOwn || (rest != "" && rest[0] != '-') {
			continue
		}

		original := (&workload.Spec{Group: from + rest}).VolumeGroup("", slot)
		if v := plan.FindVolume(status, original); v != nil && !deploy.IsUsedOutside(status, v, from) {
			return original
		}
	}

	return ""
}

// chooseCopiedData finds or takes the snapshots of the original volumes.
func (r *Restore) chooseCopiedData(ctx context.Context, s *client.Session, c *Copier, sources map[string]string) error {
	originals := slices.Compact(slices.Sorted(maps.Values(sources)))
	st, err := c.stateOf(ctx, s, r.history.Status, originals)
	if err != nil {
		return err
	}

	sizes := map[string]uint64{}
	r.state = State{Time: st.Time, Volumes: map[string]VolumeState{}, isPresent: c.at.IsZero()}
	for _, name := range slices.Sorted(maps.Keys(sources)) {
		original, isCovered := st.Volumes[sources[name]]
		if !isCovered && c.sources != nil && !plan.FindVolume(r.history.Status, sources[name]).OnlyLease {
			return exit.Errorf(exit.Failed, "volume %s has no data that could be copied, so nothing was written", sources[name])
		}
		if !isCovered && c.at.IsZero() {
			s.App.Talk("warning: volume %s starts empty, because %s has no data", name, sources[name])
			continue
		}
		if !isCovered {
			return exit.Errorf(exit.Failed, "volume %s has no state up to that time, so nothing was written\n  Choose a time from `%s`.",
				sources[name], cmdline.Format("colloid volumes history %s", sources[name]))
		}
		r.state.Volumes[name] = original
		sizes[sources[name]] = original.Bytes
	}

	// The snapshots that were just taken have used some space.
	status, err := s.Status()
	if err != nil {
		return err
	}
	if err := checkSpace(s.App, status, sizes, c.force); err != nil {
		return err
	}

	if err := r.chooseVolumes(); err != nil {
		return err
	}
	if !c.at.IsZero() {
		r.compareTimes()
	}

	for _, line := range r.Describe() {
		s.App.Talk("%s", line)
	}
	return nil
}

func (c *Copier) stateOf(ctx context.Context, s *client.Session, status *api.Status, names []string) (State, error) {
	// Some volumes of the original may have been replaced already, and others not.
	isBeingRestored := func(w api.WorkloadStatus) bool { return w.Restoring && w.Project == c.from }
	if slices.ContainsFunc(status.Workloads, isBeingRestored) {
		return State{}, deploy.BeingRestoredError(status, c.from)
	}

	if !c.at.IsZero() {
		o, err := workloads.OwnEntry(s)
		if err != nil {
			return State{}, err
		}
		if o.Role == trust.RoleDeploy && !o.Owns(c.from) {
			return State{}, exit.Errorf(exit.Failed, "operator %s may copy only the current data of %s, so nothing was written\n"+
				"  Leave out --at, or have an admin make the copy.", o.Name, c.from)
		}

		return FindState(ctx, s, c.from, names, c.at)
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
