package deploy

import (
	"cmp"
	"context"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/cli/plan"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// Deployment follows one apply, rollback or restore from its plan to its result.
type Deployment struct {
	Flags
	// Sources has the scanned directories that may fill volumes.
	Sources Sources
	// Preview, if set, shows the plan in the command's own words, also for a dry run. It reports whether to ask for confirmation.
	Preview func(*Change) (mustAsk bool, err error)

	// NeedsSnapshots makes a failed snapshot refuse the deployment. A command that undoes or repairs something must not set it.
	NeedsSnapshots bool
	// AfterSnapshots, if set, changes data before the workloads are written.
	AfterSnapshots func(*Change) error
	// AfterRelease, if set, runs once the workloads are written, however they fare.
	AfterRelease func(*Change) error
	// AfterFills, if set, gets the volumes that the deployment has filled, before it waits for the workloads.
	AfterFills func([]*volumes.Fill)

	Summary    string // replaces the list of changes
	RollbackTo uint32 // see api.Release
	Commit     string
	File       string // a file whose git repository has the commit, or ""

	Filled    []*volumes.Fill // see volumes.Filler
	Steps     []*plan.Step
	removed   []string // keys that the command deletes
	Status    *api.Status
	Histories map[string]*History // by project; like status, from before the writes
	ids       map[string]string   // by project, of the releases for which snapshots were taken
	unsaved   []string            // the projects of which some volume got no snapshot
	actions   []string            // the lines that say what the operator still has to do

	isUnchanged bool // the plan has no writes, so Status still holds
}

// Run takes the cluster to a goal, and records a release of each project that changes.
func (d *Deployment) Run(ctx context.Context, s *client.Session, goal plan.Goal) error {
	defer d.printActions(s.App) // last, so that no result buries them

	if d.DryRun {
		c, _, err := d.review(ctx, s, goal)
		if err != nil || d.Preview != nil {
			return err
		}
		return c.PrintDryRun(d.Format)
	}

	var c *Change
	var filler *volumes.Filler
	defer func() {
		if filler != nil {
			d.Filled = filler.Filled
		}
	}()

	err := s.Atomically(func() (err error) {
		c, filler, err = d.review(ctx, s, goal)
		if err != nil {
			return err
		}

		// A workload that gains a volume stays at its old revision until that volume is complete.
		if err := filler.FillExisting(ctx, s); err != nil {
			return err
		}
		if err := d.begin(ctx, c); err != nil {
			return err
		}
		if d.AfterSnapshots != nil {
			if err := d.AfterSnapshots(c); err != nil {
				return err
			}
		}
		return c.write()
	})
	if err != nil {
		return err
	}

	_ = c.writeMarks() // the next deploy tries again
	c.NoteKeptVolumes()
	c.warnOfUnrepeatedJobs()
	if err := d.Record(s); err != nil {
		return err
	}

	// The services must get their data even if these steps fail.
	late := d.reportKeptOut(s, c)
	if d.AfterRelease != nil {
		late = cmp.Or(d.AfterRelease(c), late)
	}

	if err := filler.FillRemaining(ctx, s); err != nil {
		return err
	}
	if d.AfterFills != nil {
		d.AfterFills(filler.Filled)
	}
	return cmp.Or(d.Finish(ctx, s, d.Wait), late)
}

func (d *Deployment) printActions(a *client.App) {
	for _, line := range d.actions {
		a.Talk("%s", line)
	}
}

// warnOfUnrepeatedJobs names the jobs that Docker Compose would run again before the services that `up` starts. A script that has
// restored an old dump relies on that to migrate it.
func (c *Change) warnOfUnrepeatedJobs() {
	for _, st := range c.Steps {
		if !st.Starts || !st.Result.IsWrite() {
			continue
		}

		for _, d := range st.Spec.DependsOn {
			if other := plan.FindStep(c.Steps, d.Name); other != nil {
				WarnOfUnrepeatedJob(c.session.App, other)
			}
		}
	}
}

// WarnOfUnrepeatedJob warns if a dependency is a job that its step does not run again.
func WarnOfUnrepeatedJob(a *client.App, st *plan.Step) {
	if st.KeepsJobResult() {
		a.TalkOnce("warning: %s is unchanged, and does not run again once it has completed\n  To repeat that job, run `%s`.",
			st.Name(), cmdline.Format("colloid restart %s", st.Name()))
	}
}

// review returns the plan once the planner, the operator and the hosts have accepted it.
func (d *Deployment) review(ctx context.Context, s *client.Session, goal plan.Goal) (*Change, *volumes.Filler, error) {
	c, err := Prepare(s, goal)
	if err != nil {
		return nil, nil, err
	}

	mustAsk := false
	if d.Preview != nil {
		mustAsk, err = d.Preview(c)
		if err != nil {
			return nil, nil, err
		}
	}
	if err := c.review(d.Flags, mustAsk); err != nil {
		return nil, nil, err
	}

	d.actions, err = c.checkEdge(ctx, !d.DryRun && (d.Wait.Enabled || d.Wait.LikeCompose))
	if err != nil {
		return nil, nil, err
	}

	filler := c.Filler(d.Sources, d.Wait.Timeout)
	return c, filler, d.checkHosts(ctx, s, c.Steps, filler, goal.Force)
}

// checkHosts reports at once everything that the workloads still need from the hosts: their policy, and the data to import.
func (d *Deployment) checkHosts(ctx context.Context, s *client.Session, steps []*plan.Step, filler *volumes.Filler, force bool) error {
	policy := reviewPolicy(ctx, s, steps)
	d.actions = append(d.actions, policyAdvice(policy.missing)...)
	if d.DryRun {
		return filler.CheckSpace(ctx, s, force)
	}

	problems := filler.CheckImports(ctx, s)
	if len(problems) > 0 {
		return exit.Rejected(output.Group(problems...)...)
	}
	if err := filler.CheckSpace(ctx, s, force); err != nil {
		return err
	}

	// Otherwise the workloads are written, and start as soon as the policy allows them.
	wouldWait := d.Wait.Enabled || d.Wait.LikeCompose || slices.ContainsFunc(filler.Pending, func(fill *volumes.Fill) bool { return fill.IsNew && fill.IsAwaited })
	if policy.isBlocked && wouldWait {
		return exit.Errorf(exit.Failed, "nothing was written, because no host would run the workloads\n"+
			"  Change host policy, and repeat the command.")
	}
	return nil
}

// Sources holds the scanned content of each [plan.Source] of a goal.
type Sources map[workload.Fill]*volumes.Fill

// Filler returns the filler for the plan's volumes that get their first data from directories.
func (c *Change) Filler(sources Sources, timeout time.Duration) *volumes.Filler {
	filler := &volumes.Filler{App: c.session.App, Timeout: timeout}
	for _, planned := range c.Fills {
		fill := *sources[planned.Source]
		fill.Group = planned.Group
		fill.Use = planned.Use
		fill.Storage = volumes.StorageOf(c.usersOf(planned.Group))
		filler.Pending = append(filler.Pending, &fill)
	}
	return filler
}

// usersOf returns the planned specs that mount a volume of a group.
func (c *Change) usersOf(group string) (specs []*workload.Spec) {
	for _, st := range c.Steps {
		if st.Spec.IsVolumeGroup(st.Key, group) {
			specs = append(specs, st.Spec)
		}
	}
	return specs
}
