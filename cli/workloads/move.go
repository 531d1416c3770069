package workloads

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/docker/move"
	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
)

// moveFlags are the flags with which a script answers the questions of a move from Docker.
type moveFlags struct {
	project string
	link    bool
}

func (f *moveFlags) register(a *client.App, command *cobra.Command) {
	a.RegisterAccept(command, move.AcceptNames...)
	command.Flags().StringVar(&f.project, "from-docker", "", "move the `PROJECT` with this name from this host's Docker, without a question")
	command.Flags().BoolVar(&f.link, "link-docker", false, "with --from-docker, send docker commands for moved projects to Colloid")
	for _, other := range []string{"start-empty", "await-import", "import-from", "data-from", "no-start"} {
		command.MarkFlagsMutuallyExclusive("from-docker", other)
	}
}

// moveRequest describes a command that deploys some services to package move.
func (f fileFlags) moveRequest(project *placedProject, all []draft) move.Request {
	r := move.Request{Project: project.Project, OnlyWarns: f.selfContained || f.copiesProject}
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

	_, err := move.Find(ctx, s, f.moveRequest(project, all))
	return err
}

// findMove returns the move that `up` has to make or to finish, or nil.
func (f *upFlags) findMove(ctx context.Context, a *client.App, project *placedProject, all []draft) (m *move.Move, err error) {
	if f.move.link && f.move.project == "" {
		return nil, exit.Errorf(exit.Usage, "--link-docker requires --from-docker\n  After a move, run `colloid moved link` instead.")
	}

	// A script may repeat its command after the move, and expects the same end.
	if f.move.project != "" {
		f.Wait.Enabled, f.Wait.LikeCompose = true, false
	}

	r := f.files.moveRequest(project, all)
	r.MayMove, r.Force = true, f.force
	r.Confirmed, r.LinkDocker = f.move.project, f.move.link
	err = a.With(func(s *client.Session) error {
		m, err = move.Find(ctx, s, r)
		return err
	})
	if err != nil {
		return nil, err
	}

	hasMoved := m == nil || m.IsReleased()
	if hasMoved && f.move.link && !f.DryRun {
		return m, hostsetup.Link(ctx, a)
	}
	return m, nil
}

// runMove moves a project from Docker.
func (f *upFlags) runMove(ctx context.Context, a *client.App, m *move.Move, project *placedProject, all []draft) error {
	if f.noStart || f.files.imports.Host != "" {
		return exit.Rejected("Docker has the project " + project.Spelling + ", and a move takes neither --no-start nor --import-from")
	}

	if f.build.always || f.files.pull {
		return m.WithRefusals(exit.Rejected("a move keeps the images that Docker runs, so it takes neither --build nor --pull always\n" +
			"  Move the project without that flag, and then repeat this command."))
	}

	for i := range all {
		d := &all[i]
		if image := m.Image(d.Key); image != nil {
			at := len(d.Notes)
			if err := d.pin(image); err != nil {
				return exit.Rejected(d.Name() + ": " + err.Error())
			}
			d.Notes = slices.Delete(d.Notes, at, at+1) // the plan of the move names the image
		}
		d.Sources = nil // the move reads them as root, once Docker has stopped
	}

	return a.With(func(s *client.Session) error {
		goal, _, err := f.files.complete(ctx, s, all)
		if err != nil {
			return m.WithRefusals(err)
		}

		goal.Force = f.force
		err = m.Run(ctx, s, goal, &deploy.Deployment{Flags: f.Flags, File: f.files.inRepository()})
		if err == nil && !f.DryRun {
			project.rememberWarnings(a)
		}
		return err
	})
}

// finishMove is an ordinary deploy of a project whose move has been released, but has not ended.
func (f *upFlags) finishMove(ctx context.Context, a *client.App, m *move.Move, project *placedProject, all []draft) error {
	if err := a.With(func(s *client.Session) error { return m.Resume(ctx, s) }); err != nil {
		return err
	}
	if err := f.build.buildNeeded(ctx, a, project, all); err != nil {
		return err
	}

	f.Wait.Enabled, f.endsMove = true, true
	return m.Finish(ctx, f.apply(ctx, a, f.files, project, all))
}
