package workloads

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/images"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
	"colloid.net/ipc/operator"
)

// setImageVolumes records the paths that an image declares with VOLUME, and finds those that are not mounted.
func (d *draft) setImageVolumes(declared []string) {
	d.IsInspected = true
	d.unmounted = nil
	for _, volume := range slices.Sorted(slices.Values(declared)) {
		volume = path.Join("/", volume)
		isAbove := func(mount string) bool { return mount != "" && strings.HasPrefix(volume+"/", mount+"/") }
		isMounted := slices.ContainsFunc(d.Mounts, isAbove)

		// A path that has a volume is recorded too, in case that is removed. One that has a copy of local files is not.
		isKept := d.Spec.KeepsFiles() && workload.ValidFilePath(volume) && (!isMounted || d.Spec.Mounts(volume))
		if isKept && !slices.Contains(d.Spec.ImageVolumes, volume) {
			d.Spec.ImageVolumes = append(d.Spec.ImageVolumes, volume)
		}

		switch {
		case isMounted || (d.Spec.DockerCompatible && d.Spec.Job):
		case isKept:
			d.unmounted = append(d.unmounted, volume)
		default:
			d.addNote("warning: %s: the image keeps data in %.200q, which is lost at every restart\n"+
				"  Add a volume there in a stateful block, or a tmpfs if the data is temporary.", d.Name(), volume)
		}
	}
}

// inspectPinnedImages finds the VOLUMEs of the new images that services name by their digest. Such an image needs no
// registry to be applied, unless its service is new: only the first deploy can give it volumes at those paths.
func inspectPinnedImages(a *client.App, tags *images.TagResolver, stored *client.Registers, all []draft) error {
	ctx, cancel := context.WithTimeout(context.Background(), resolveTimeout)
	defer cancel()

	for i := range all {
		d := &all[i]
		previous, _ := d.previous(stored)
		isSameImage := previous != nil && previous.KeepsFiles() && previous.ImageDigest == d.Spec.ImageDigest
		isKnown := isSameImage || d.IsInspected || len(d.Spec.ImageVolumes) > 0
		if d.needsDigest() || !d.Spec.KeepsFiles() || isKnown {
			continue
		}

		resolved, err := tags.Inspect(ctx, d.Spec.Image+"@"+client.ImageDigest(d.Spec))
		switch {
		case err == nil:
			d.setImageVolumes(resolved.Volumes)
		case d.getsImageVolumes():
			a.NoteRefusal("image-unread")
			remedy := cmp.Or(images.RemedyFor(d.Spec.Image, operator.CauseOf(err)),
				"\n  Try again once the registry supplies that digest, or send the image with `colloid images push`.")
			problem := fmt.Sprintf("%s: %s: cannot read which VOLUMEs the image declares: %v%s", d.Place, d.Name(), err, remedy)
			return &exit.Error{Code: exit.Failed, Lines: []string{problem}, Outcome: "nothing was written"}
		default:
			d.addNote("warning: %s: cannot read which VOLUMEs the image declares: %v\n"+
				"  Mount a volume wherever the image keeps data. Otherwise an update may discard that data.", d.Name(), err)
		}
	}
	return nil
}

// selectServices returns the blocks of the named services and of their dependencies, or all if there are no names.
func selectServices(p *compose.Project, blocks []workload.Block, names []string) ([]workload.Block, error) {
	if len(names) == 0 {
		return blocks, nil
	}

	selected := map[string]bool{}
	for _, name := range names {
		at := slices.IndexFunc(blocks, func(b workload.Block) bool { return b.Name == workloadOf(p, name) })
		if at < 0 {
			return nil, exit.Errorf(exit.Usage, "the project has no service %.80q\n  If that is a file, name it with -f.", name)
		}
		selected[blocks[at].Name] = true
	}

	for _, block := range slices.Backward(blocks) { // dependencies come first
		for _, dependency := range block.Spec.DependsOn {
			selected[dependency.Name] = selected[dependency.Name] || selected[block.Name]
		}
	}

	return slices.DeleteFunc(slices.Clone(blocks), func(b workload.Block) bool { return !selected[b.Name] }), nil
}

// findDependencies notes what a one-off job of the named service has to start and to await. needed holds that service and all of its
// dependencies, and specs the cluster's workloads.
func (f *jobFlags) findDependencies(name string, needed []workload.Block, specs map[string]*workload.Spec) {
	for _, block := range needed {
		if block.Name == name {
			continue
		}

		key := deploy.KeyOf(specs, block.Name)
		if key != "" {
			f.deployed = append(f.deployed, block)
		}

		switch {
		case key == "":
			f.missing = append(f.missing, block)
		case specs[key].Replicas == 0 && specs[key].StoppedReplicas > 0:
			f.stopped = append(f.stopped, key)
		case specs[key].Replicas == 0 || !needsMoreThanAStart(needed, block.Name):
			continue
		}

		f.awaited = append(f.awaited, block)
	}
}

// needsMoreThanAStart reports whether one of the services wants a dependency to be healthy or complete.
func needsMoreThanAStart(services []workload.Block, dependency string) bool {
	isStrict := func(d workload.Dependency) bool {
		return d.Name == dependency && d.Condition != workload.ConditionStarted
	}
	return slices.ContainsFunc(services, func(b workload.Block) bool { return slices.ContainsFunc(b.Spec.DependsOn, isStrict) })
}

// startDependencies starts the stopped dependencies of a one-off job, and applies those that the cluster lacks.
func (f *jobFlags) startDependencies(ctx context.Context, s *client.Session) error {
	defer redirectOutput(s.App, s.App.Errors)() // standard output belongs to the job

	f.warnOfDependencies(ctx, s)
	if len(f.stopped) > 0 {
		if _, err := deploy.Commit(ctx, s, plan.Goal{Edits: plan.Edits(plan.Resume, f.stopped)}, deploy.Flags{}); err != nil {
			return err
		}
	}
	if len(f.missing) == 0 {
		return nil
	}

	all, err := f.project.prepare(s.App, f.files, f.missing)
	if err != nil {
		return err
	}

	if err := f.files.refuseBesideDocker(ctx, s, f.project, all); err != nil {
		return err
	}
	if err := f.build.buildNeeded(ctx, s.App, f.project, all); err != nil {
		return err
	}

	goal, sources, err := fileFlags{neverPulls: f.files.neverPulls}.complete(ctx, s, all)
	if err != nil {
		return err
	}

	goal.Orphans = f.project.orphans()
	listing := &firstListing{app: s.App, project: f.project}
	d := deploy.Deployment{Sources: sources, AfterRelease: listing.after(ctx, recordCopies(ctx, s))}
	d.Wait.Timeout = fillTimeout

	directories := &directoryChoice{session: s, project: f.project.Project, flag: f.attach}
	directories.watch(ctx, &d)

	err = d.Run(ctx, s, goal)
	err = directories.finish(ctx, &d, err)
	noteStale(s.App, f.project, d.Filled, directories.attachable(d.Filled))
	return listing.finish(ctx, err)
}

// warnOfDependencies names the deployed dependencies that Docker Compose would replace, or run again, before a one-off job. They
// stay as they are, because a cron job's `run` must not undo a rollback.
func (f *jobFlags) warnOfDependencies(ctx context.Context, s *client.Session) {
	if len(f.deployed) == 0 {
		return
	}

	const remedy = "\n  To update a dependency before the job, run `colloid up -d SERVICE`."
	steps, err := f.planDependencies(ctx, s)
	if err != nil {
		s.App.Talk("warning: the job's dependencies keep their deployed versions, which may differ from the Compose file" + remedy)
		return
	}

	for _, st := range steps {
		if st.IsRedefined() && !st.OnlyAdoptsEdits() {
			s.App.Talk("warning: the dependency %s keeps its deployed version, which differs from the Compose file"+remedy, st.Name())
		} else {
			deploy.WarnOfUnrepeatedJob(s.App, st)
		}
	}
}

// planDependencies returns what `up` would do to the deployed dependencies. It pulls no image, and writes nothing.
func (f *jobFlags) planDependencies(ctx context.Context, s *client.Session) ([]*plan.Step, error) {
	all, err := f.project.prepare(s.App, f.files, f.deployed)
	if err != nil {
		return nil, err
	}

	goal, _, err := fileFlags{neverPulls: true}.complete(ctx, s, all)
	if err != nil {
		return nil, err
	}

	c, err := deploy.Prepare(s, goal)
	if err != nil {
		return nil, err
	}
	return c.Steps, nil
}

func redirectOutput(a *client.App, to io.Writer) (restore func()) {
	original := a.Output
	a.Output = to
	return func() { a.Output = original }
}
