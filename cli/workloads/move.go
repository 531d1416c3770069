package workloads

import (
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/docker/move"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
)

// moveFlags are the flags with which a script answers the questions of a move from Docker.
type moveFlags struct {
	projects []string
	link     bool
	linkFlag *pflag.Flag

	webroots []compose.Webroot // see makeWebrootsLive
}

func (f *moveFlags) register(a *client.App, command *cobra.Command) {
	a.RegisterAccept(command, move.Kinds...)
	command.Flags().StringSliceVar(&f.projects, "from-docker", nil,
		"move these `PROJECTS` from this host's Docker without a question: this one, and all that share networks with it")
	command.Flags().BoolVar(&f.link, "link-docker", true, "in a move, send docker commands for moved projects to Colloid")
	f.linkFlag = command.Flags().Lookup("link-docker")
	for _, other := range []string{"start-empty", "await-import", "import-from", "data-from", "no-start"} {
		command.MarkFlagsMutuallyExclusive("from-docker", other)
	}
}

// moveRequest describes a command that deploys some services to package move.
func (f fileFlags) moveRequest(project *placedProject, all []draft) move.Request {
	r := move.Request{Project: project.Project, OnlyWarns: f.selfContained || f.copiesProject}
	r.Seen = project.seen
	r.LeavesDocker = (f.imports.StartEmpty && !f.copiesProject) || f.awaitImport
	r.Declare = func(name, path string) (key string) {
		d := &all[slices.IndexFunc(all, func(d draft) bool { return d.Name() == name })]
		if d.getsImageVolumes() && workload.ValidFilePath(path) {
			d.mountImageVolume(path)
		}
		return d.Key
	}

	for _, d := range all {
		r.Workloads = append(r.Workloads, d.Desired)
	}
	return r
}

// refuseBesideDocker keeps a command other than up from starting a project without the data that Docker has. project may be nil.
func (f fileFlags) refuseBesideDocker(ctx context.Context, s *client.Session, project *placedProject, all []draft) error {
	if project == nil {
		return nil
	}

	r := f.moveRequest(project, all)
	if _, err := move.Find(ctx, s, r); err != nil {
		return err
	}
	return f.checkFirstDeploy(ctx, s, project, r)
}

// checkFirstDeploy asks the hosts' Docker about a project that is new to the cluster, and that does not move.
func (f fileFlags) checkFirstDeploy(ctx context.Context, s *client.Session, project *placedProject, r move.Request) error {
	if len(project.stored) > 0 || r.OnlyWarns {
		return nil
	}

	operator, err := OwnEntry(s)
	if err != nil || operator.Role == trust.RoleDeploy {
		return err
	}
	return s.App.Refuse(exit.Usage, move.CheckFirstDeploy(ctx, s, r, f.imports.Host != ""))
}

// findMove returns the move that `up` has to make or to finish, or nil.
func (f *upFlags) findMove(ctx context.Context, a *client.App, project *placedProject, all []draft) (set *move.Set, err error) {
	asksForLink := f.move.link && f.move.linkFlag.Changed
	if asksForLink && len(f.move.projects) == 0 {
		return nil, exit.Errorf(exit.Usage, "--link-docker requires --from-docker\n  After a move, run `colloid moved link` instead.")
	}

	// A script may repeat its command after the move, and expects the same end.
	if len(f.move.projects) > 0 {
		f.Wait.Enabled, f.Wait.LikeCompose = true, false
	}

	r := f.memberRequest(a, project, all)
	r.Force, r.DryRun, r.Allowed, r.EnvFiles = f.force, f.DryRun, f.files.allowed, f.files.compose.EnvFiles
	r.Confirmed, r.LinkDocker, r.DeclinesLink = strings.Join(f.move.projects, ","), asksForLink, !f.move.link
	r.Attaches, r.Webroots = f.attach.value, f.move.webroots
	r.Prepare = func(other *compose.Project) (move.Request, error) { return f.prepareMember(ctx, a, other) }
	err = a.With(func(s *client.Session) error {
		set, err = move.Find(ctx, s, r)
		if set != nil || err != nil {
			return err
		}
		return f.files.checkFirstDeploy(ctx, s, project, r)
	})
	if err != nil {
		return nil, err
	}

	hasMoved := set == nil || set.IsReleased()
	if hasMoved && asksForLink && !f.DryRun {
		if err := hostsetup.Link(ctx, a); err != nil {
			set.Close()
			return nil, err
		}
	}
	return set, nil
}

// prepareMember returns the request for a project that moves together with the command's own, as if `up` had no flags.
func (f *upFlags) prepareMember(ctx context.Context, a *client.App, project *compose.Project) (move.Request, error) {
	plain := upFlags{files: fileFlags{files: project.Files, opened: project, allowed: f.files.allowed, verbose: f.files.verbose}}
	plain.files.subject = project.Spelling + ": "
	webroots := move.MakeWebrootsLive(ctx, a, project)
	all, placed, err := prepareProject(a, plain.files, project)
	if err != nil {
		return move.Request{}, err
	}
	if err := plain.adjust(placed, all); err != nil {
		return move.Request{}, err
	}

	r := plain.memberRequest(a, placed, all)
	r.Webroots = webroots
	return r, nil
}

// memberRequest is like moveRequest for a project that `up` may move.
func (f *upFlags) memberRequest(a *client.App, project *placedProject, all []draft) move.Request {
	r := f.files.moveRequest(project, all)
	r.MayMove, r.File = true, f.files.inRepository()
	r.Deployed = func() { project.rememberWarnings(a) }
	r.Complete = func(ctx context.Context, s *client.Session, m *move.Move) ([]plan.Desired, error) {
		if err := takeFromDocker(m, all); err != nil {
			return nil, err
		}

		goal, _, err := f.files.complete(ctx, s, all)
		return goal.Workloads, err
	}
	return r
}

// takeFromDocker leaves the images and the data of some services to a move.
func takeFromDocker(m *move.Move, all []draft) error {
	for i := range all {
		d := &all[i]
		d.noteImageSource()
		if image := m.Image(d.Key); image != nil {
			at := len(d.Notes)
			if err := d.pin(image); err != nil {
				return exit.Rejected(d.Name() + ": " + err.Error())
			}
			d.Notes = slices.Delete(d.Notes, at, at+1) // the plan of the move names the image
		}
		m.AdmitCopies(&d.Desired)
		d.Sources = nil // the move reads them as root, once Docker has stopped
	}
	return nil
}

// runMove moves a set of projects from Docker.
func (f *upFlags) runMove(ctx context.Context, a *client.App, set *move.Set, project *placedProject) error {
	if f.noStart || f.files.imports.Host != "" {
		return exit.Rejected("Docker has the project " + project.Spelling + ", and a move takes neither --no-start nor --import-from")
	}

	if f.attach.isSet() && !f.attach.value {
		return exit.Rejected("a move attaches each directory that can be live, so it does not take --attach=false")
	}

	if f.build.always || f.files.pull {
		return set.WithRefusals(exit.Rejected("a move keeps the images that Docker runs, so it takes neither --build nor --pull always\n" +
			"  Move the project without that flag, and then repeat this command."))
	}
	return a.With(func(s *client.Session) error { return set.Run(ctx, s, f.Flags) })
}

// finishMove is an ordinary deploy of a project whose move has been released, but has not ended.
func (f *upFlags) finishMove(ctx context.Context, a *client.App, set *move.Set, project *placedProject, all []draft) error {
	if err := a.With(func(s *client.Session) error { return set.Resume(ctx, s) }); err != nil {
		return err
	}
	if err := f.build.buildNeeded(ctx, a, project, all); err != nil {
		return err
	}

	f.Wait.Enabled, f.endsMove = true, true
	return set.Finish(ctx, f.Flags, f.apply(ctx, a, f.files, project, all))
}
