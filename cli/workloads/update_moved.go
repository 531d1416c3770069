package workloads

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/spf13/cobra"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/cli/live"
	"colloid.net/internal/trust"
	"colloid.net/internal/version"
	"colloid.net/internal/workload"
)

// UpdateMovedCommand returns `colloid moved update`.
func UpdateMovedCommand(a *client.App) *cobra.Command {
	u := hostUpdate{app: a}
	command := &cobra.Command{
		Use:   "update",
		Short: "Give the projects that an earlier version has moved all that a move does today",
		Long: `Links docker to Colloid, and gives that link its key. For each project that an earlier version has moved, it also makes the
directories and Docker's volumes live, and has this host send the edits of read-only copies. A read-only absolute path
becomes such a copy. Only a service with such a path is deployed again, from its Compose file. A service whose volume of
Docker becomes live is stopped and started once, unless the host has rebooted since the upgrade. A project that runs on
another host is brought to its live directories, which restarts its services.

Run the command on the Docker host, as an admin with root or sudo. It shows a plan and asks first, and you can repeat it.
If a project needs -f or --env-file, run the command with those flags in the project's directory. It then updates only that project.`,
		Example: "  colloid moved update\n  colloid -f production.yaml moved update --yes",
		Args:    cobra.NoArgs,
		RunE: func(command *cobra.Command, _ []string) error {
			return a.With(func(s *client.Session) error { return u.run(command.Context(), s) })
		},
	}

	command.Flags().BoolVarP(&u.yes, "yes", "y", false, "do not ask for confirmation")
	command.Flags().BoolVar(&u.force, "force", false, "set a directory aside even if it has changed since the move")
	a.RegisterAccept(command, accept.NoBackup, accept.StaleDirectory)
	return a.InProject(command)
}

// hostUpdate is one run of `colloid moved update`.
type hostUpdate struct {
	app        *client.App
	yes, force bool

	links   bool
	keyless []*workload.Spec // the workloads of the projects that the link's key lacks
	older   []*olderProject
}

func (u *hostUpdate) run(ctx context.Context, s *client.Session) error {
	list, err := u.selectProjects(s)
	if err != nil {
		return err
	}

	refusals, err := u.plan(ctx, s, list)
	if err != nil {
		return err
	}
	if !u.links && len(u.keyless) == 0 && len(u.older) == 0 && len(refusals) == 0 {
		u.app.Data("this host is up to date")
		return nil
	}

	if err := u.refuse(ctx, s, refusals); err != nil {
		return err
	}
	if err := u.confirm(); err != nil {
		return err
	}

	err = u.apply(ctx, s)
	if err != nil {
		return exit.WithLine(err, "the update is unfinished\n  Remove the cause, and repeat the command.")
	}
	u.app.Data("this host is up to date")
	return nil
}

// selectProjects returns the listed project that the flags name, or else all.
func (u *hostUpdate) selectProjects(s *client.Session) (movedlist.List, error) {
	if cell, _, err := s.LocalCell(); err != nil || cell == "" {
		return nil, cmp.Or(err, exit.Errorf(exit.Usage, "this machine is not a host of the cluster\n  Run the command on the Docker host."))
	}

	list, err := movedlist.Read(u.app.Variable)
	if err != nil {
		return nil, exit.Errorf(exit.Failed, "%w", err)
	}
	if !u.app.Project.NamesProject() && len(u.app.Project.EnvFiles) == 0 {
		return list, nil
	}

	project, err := u.app.NeedProject()
	if err != nil {
		return nil, err
	}
	if p := list.Project(project.Spelling); p != nil {
		return movedlist.List{*p}, nil
	}
	return nil, exit.Errorf(exit.Usage, "project %s is not on the list\n  List the projects with `colloid moved`.", project.Spelling)
}

// plan finds what the host lacks. It changes nothing.
func (u *hostUpdate) plan(ctx context.Context, s *client.Session, list movedlist.List) (refusals []accept.Refusal, _ error) {
	registers, err := s.ReadAll()
	if err != nil {
		return nil, err
	}

	_, isSystem, _ := s.LocalCell() // selectProjects has reported the error
	u.links = isSystem && len(list) > 0 && !movedlist.PlanLinks(u.app.Variable).AreComplete()

	var directories []live.Candidate
	deployed := hostsetup.DeployedIn(u.app, registers)
	for _, entry := range list {
		specs := deployed.Workloads(entry.Name)
		if deployed.LacksKey(entry.Name) {
			u.keyless = slices.AppendSeq(u.keyless, maps.Values(specs))
		}
		if entry.Format >= movedlist.Current || len(specs) == 0 {
			continue
		}

		p := &olderProject{app: u.app, entry: entry, specs: specs, force: u.force}
		if err := p.examine(ctx, s); err != nil {
			refusals = append(refusals, accept.Because(exit.Wrap(entry.Name, exit.Reasons(err))))
			continue
		}

		u.older = append(u.older, p)
		directories = append(directories, p.directories...)
	}

	for _, c := range directories {
		if c.Obstacle != nil {
			refusals = append(refusals, c.Refusal())
		}
	}
	return append(refusals, live.CheckBackups(ctx, s, directories)...), ctx.Err()
}

// refuse returns an error if a refusal stands, or if the operator could not make the changes.
func (u *hostUpdate) refuse(ctx context.Context, s *client.Session, refusals []accept.Refusal) error {
	status, err := s.Status()
	if err != nil {
		return err
	}
	operator, err := OwnEntry(s)
	if err != nil {
		return err
	}

	switch err := hostsetup.CheckRoot(ctx, u.app); {
	case status.Cell.Version != version.String():
		refusals = []accept.Refusal{{Cause: "this host runs version " + status.Cell.Version, Remedy: "Run `colloid cells upgrade` first."}}
	case operator.Role == trust.RoleDeploy:
		refusals = []accept.Refusal{{Cause: "only an admin can update a host", Remedy: "Use the account with which you moved the projects."}}
	case err != nil:
		refusals = []accept.Refusal{accept.Because(err)}
	}

	return u.app.Refuse(exit.Usage, refusals)
}

// confirm shows the plan, and asks the operator.
func (u *hostUpdate) confirm() error {
	a := u.app
	changes := hostsetup.DescribeKeys(a, u.keyless)
	if u.links {
		changes = append(changes, movedlist.PlanLinks(a.Variable).Describe()...)
	}

	var directories []live.Candidate
	for _, p := range u.older {
		changes = append(changes, p.describe()...)
		directories = append(directories, p.directories...)
	}

	mounts, losses := live.Describe(directories)
	u.section("Changes to this host:", append(changes, mounts...))
	u.section("What stops working:", losses)

	switch {
	case u.yes:
		return nil
	case !a.IsInteractive():
		return exit.Errorf(exit.Usage, "nothing was changed\n  To confirm without a terminal, use --yes.")
	}
	return a.Confirm()
}

func (u *hostUpdate) section(title string, lines []string) {
	if len(lines) > 0 {
		u.app.Talk("%s", title)
	}
	for _, line := range lines {
		u.app.Talk("  %s", line)
	}
}

func (u *hostUpdate) apply(ctx context.Context, s *client.Session) error {
	// The timer that sends edits signs with the link's key, and no directory may be live while Docker could start its project.
	if err := hostsetup.GrantKeys(ctx, u.app, u.keyless); err != nil {
		return err
	}
	if u.links {
		if err := hostsetup.Link(ctx, u.app); err != nil {
			return err
		}
	}

	for _, p := range u.older {
		if err := p.update(ctx, s); err != nil {
			return err
		}
		u.app.Result.Add(client.KindProject, p.entry.Name, "updated")
	}
	return nil
}
