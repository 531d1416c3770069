package workloads

import (
	"context"
	"path/filepath"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/deploy"
	"colloid.net/cli/edits"
	"colloid.net/cli/filetree"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
)

// noteCopy remembers where a file or a directory that a workload has just been given comes from.
func (d *draft) noteCopy(project *compose.Project, block workload.Block, source workload.Source, files []workload.File) error {
	path, err := filepath.Abs(besideFile(block.File, source.From))
	if err != nil {
		return err
	}

	c := edits.NewCopy(path, source.Path, mountPaths(block))
	c.Named = project.Display(path)

	// A link may have changed since the files were read, so the record has only a place that has been admitted again.
	found, links, err := d.files.Open(path)
	if err != nil {
		return err
	}
	defer found.Close()

	info := found.Info
	c.HasOwnMode = !info.IsDir() && (source.Mode != uint16(info.Mode().Perm()) || source.Owner != filetree.Owner(info))
	edits.Locate(&c, found, links)
	edits.NoteFiles(&c, files)
	d.Copies = append(d.Copies, c)
	return nil
}

// reviewEdits finds out whether a workload's files would discard changes that were made on a host since its release.
func (d *draft) reviewEdits(s *client.Session, stored *client.Stored) error {
	specs := client.SpecsIn(stored)
	if len(specs) != 1 || !specs[0].MayHaveEdit() || client.NameOf(stored.Key) != d.Name() {
		return nil
	}
	deployed := specs[0]

	present, err := deploy.ReadEnvironment(s, stored.Key, deployed.EnvironmentDigest)
	if err != nil {
		return nil // the plan refuses any other files, and this deploy may be the way to repair the cluster
	}
	release, err := deploy.ReadEnvironment(s, stored.Key, deployed.ReleaseEnvironment())
	if err != nil {
		return nil
	}
	if deployed.HasRestoredEdit() {
		release = new(workload.Environment) // any of the files may be the edited one
	}

	next, err := workload.DecodeEnvironment(d.Environment)
	if err != nil {
		next = new(workload.Environment) // the workload has no files left
	}

	isHere, err := edits.IsHere(s)
	if err != nil {
		return err
	}

	// Those sources of this host that the project still names are at least as new as their edits.
	var superseded []string
	for target, source := range edits.Sources(s.App, d.Name()) {
		isReplaced := func(c plan.Copy) bool { return c.Target == target && c.Source != source }
		if isHere && !slices.ContainsFunc(d.Copies, isReplaced) {
			superseded = append(superseded, target)
		}
	}

	discarded := differingPaths(present, next)
	d.LostEdits = slices.DeleteFunc(differingPaths(release, present), func(path string) bool {
		_, isDiscarded := slices.BinarySearch(discarded, path)
		return !isDiscarded || slices.ContainsFunc(superseded, func(target string) bool { return workload.IsWithin(path, target) })
	})
	if len(d.LostEdits) == 0 {
		d.CoversEdits = deployed.EnvironmentDigest
	}
	return nil
}

// differingPaths returns, in order, the paths at which two environments have different files, or only one has any. It ignores owners and
// modes, which differ between machines.
func differingPaths(a, b *workload.Environment) (paths []string) {
	contents := map[string]string{}
	for _, f := range a.Files {
		contents[f.Path] = string(f.Content)
	}

	for _, f := range b.Files {
		if content, exists := contents[f.Path]; !exists || content != string(f.Content) {
			paths = append(paths, f.Path)
		}
		delete(contents, f.Path)
	}
	for path := range contents {
		paths = append(paths, path)
	}

	slices.Sort(paths)
	return paths
}

// recordCopies returns the step of a deployment that records the sources of its copies.
func recordCopies(ctx context.Context, s *client.Session) func(*deploy.Change) error {
	return func(c *deploy.Change) error { return edits.Record(ctx, s, c.Steps, edits.IfNeeded) }
}

// RecordCopies makes this host send the edits of a project that was deployed without a record of its sources. It deploys nothing, and
// can be repeated. A source that differs from its deployed copy counts as an edit.
func RecordCopies(ctx context.Context, a *client.App, project *compose.Project) error {
	files := fileFlags{opened: project, files: project.Files}
	p, err := placeProject(a, files, project)
	if err != nil {
		return err
	}

	isSettled := func(b workload.Block) bool {
		return deploy.KeyOf(p.stored, b.Name) == "" || edits.IsRecorded(a, b.Name)
	}
	all, err := p.prepare(a, files, slices.DeleteFunc(slices.Clone(p.blocks), isSettled))
	if err != nil {
		return err
	}

	var steps []*plan.Step
	for _, d := range all {
		st := &plan.Step{Key: deploy.KeyOf(p.stored, d.Name())}
		st.Spec = p.stored[st.Key]
		for _, c := range d.Copies {
			if c.Consent == plan.ConsentGiven {
				c.Hash, c.Files = "", nil
				st.Copies = append(st.Copies, c)
			}
		}
		steps = append(steps, st)
	}
	return a.With(func(s *client.Session) error { return edits.Record(ctx, s, steps, edits.Always) })
}

// sendEdits sends the edits of the project's services before a one-off job, which may talk to them. p may be nil.
func (p *placedProject) sendEdits(ctx context.Context, s *client.Session) {
	if p == nil {
		return
	}

	if err := edits.Send(ctx, s, keysOfProject(p.stored, p.Name)); err != nil {
		s.App.Talk("warning: %v", err)
	}
}
