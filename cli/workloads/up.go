package workloads

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/deploy"
	"colloid.net/cli/docker/move"
	"colloid.net/cli/edits"
	"colloid.net/cli/exit"
	"colloid.net/cli/logs"
	"colloid.net/internal/workload"
)

// upFlags are the flags of `colloid up`.
type upFlags struct {
	applyFlags
	files fileFlags
	build buildFlags
	logs  logs.Follower
	move  moveFlags

	detach, noStart, noRecreate, recreate, recreateDependencies bool
	waitSeconds                                                 uint32
}

// UpCommand returns `colloid up`.
func UpCommand(a *client.App, copier Copier) *cobra.Command {
	f := upFlags{copier: copier, files: fileFlags{quiet: true}}
	f.Wait.LikeCompose = true
	command := &cobra.Command{
		Use:   "up [SERVICE...]",
		Short: "Create or update the services, and start them",
		Long: `Deploys the Compose project in the working directory, and builds the images that do not exist yet. With SERVICE, the
command deploys only those services and their dependencies.

With -d, the command returns once the containers run. Without -d, it then prints their logs until they have all exited.
Ctrl-C ends only the logs: the services keep running until "colloid down".

If Docker has the project on this host, the command moves it, with its data and its images, and together with all projects
that share networks with it. It shows a plan and asks first; a script lists the projects in --from-docker. It then waits until
they are ready, and prints no logs. If a move is interrupted, repeat the command, or run "colloid moved abandon".
--start-empty leaves Docker alone instead.

A VOLUME of the image becomes a replicated volume when a service with one container is first deployed. Anonymous volumes keep
their data after "colloid down", so the command refuses a new image whose files they would hide. -V refills those volumes. With
SERVICE, -V refills them even if the image has not changed. It never empties a volume at whose path the image has no files.

If services are down, some refusals start their previous release, raise an alarm, and exit with 1: those that --accept
can lift, and those about an image's VOLUME, an unquoted value, a linked directory, a direct proxy or the hosts'
versions.

Each change is a release, which "colloid rollback" can undo. "colloid help apply" explains releases, images and volumes.`,
		Example: "  colloid up -d\n  colloid -f compose.yaml -f production.yaml up --wait --pull always\n" +
			"  colloid up --from-docker=shop",
		Args: cobra.ArbitraryArgs,
		RunE: func(command *cobra.Command, services []string) error {
			f.files.compose.Services = services
			f.files.compose.Build = true
			if err := f.parse(a, command, &f.files); err != nil {
				return err
			}
			if f.noRecreate {
				return f.runWithoutRecreating(command.Context(), a)
			}
			if !a.AutomaticUntil.IsZero() && !f.DryRun && !f.noStart {
				return f.runAutomatic(command.Context(), a)
			}
			return f.run(command.Context(), a)
		},
	}

	f.files.register(command)
	f.files.registerPullPolicy(command)
	f.build.register(command)
	f.register(a, command, &f.files)

	set := command.Flags()
	f.logs.RegisterStyle(set, "")
	set.BoolVarP(&f.detach, "detach", "d", false, "do not print the logs")
	set.BoolVar(&f.build.never, "no-build", false, "do not build an image, even if it is missing")
	set.BoolVar(&f.files.noDependencies, "no-deps", false, "leave the dependencies of the named services as they are")
	set.BoolVar(&f.noStart, "no-start", false, "deploy the services that do not run, and leave them stopped")
	set.BoolVar(&f.noRecreate, "no-recreate", false, "only start the services that have containers, and deploy the others")
	set.BoolVar(&f.recreate, "force-recreate", false, "make new containers even if nothing has changed")
	set.BoolVar(&f.recreateDependencies, "always-recreate-deps", false, "make new containers for the dependencies of the named services")
	set.StringToIntVar(&f.files.scale, "scale", nil, "run `SERVICE=NUMBER` containers; may be repeated")
	set.Uint32Var(&f.waitSeconds, "wait-timeout", 0, "like --timeout, in `SECONDS`")
	set.Bool("quiet-pull", false, "do not list the layers of a download, which is the default")
	set.BoolVar(&f.files.adoptsPaths, "adopt-paths", false, "make copies of the read-only absolute paths that an earlier version has imported")
	set.Lookup("adopt-paths").Hidden = true
	f.move.register(a, command)
	a.RegisterAccept(command, accept.BehindEdge)
	a.RegisterGrace(command)
	for _, other := range []string{"force-recreate", "always-recreate-deps", "renew-anon-volumes"} {
		command.MarkFlagsMutuallyExclusive("no-recreate", other)
	}
	command.MarkFlagsMutuallyExclusive("build", "no-build")
	command.MarkFlagsMutuallyExclusive("wait", "no-start")
	command.MarkFlagsMutuallyExclusive("wait-timeout", "timeout")
	return command
}

func (f *upFlags) run(ctx context.Context, a *client.App) (err error) {
	f.Wait.Timeout = cmp.Or(time.Duration(f.waitSeconds)*time.Second, f.Wait.Timeout)
	f.build.never = f.build.never || f.DryRun

	project, err := f.files.needProject(a)
	if err != nil {
		return err
	}

	a.Announce(project.Name)
	defer func() { err = f.startStored(ctx, a, project, err) }()

	for {
		if err := f.deploy(ctx, a, project); !errors.Is(err, move.ErrOvertaken) {
			return err
		}
	}
}

// deploy deploys or moves a project that has been loaded.
func (f *upFlags) deploy(ctx context.Context, a *client.App, project *compose.Project) error {
	if err := f.makeWebrootsLive(ctx, a, project); err != nil {
		return err
	}

	all, placed, err := prepareProject(a, f.files, project)
	if err != nil {
		return err
	}
	if len(all) == 0 {
		return exit.Errorf(exit.Usage, "the project has no enabled service\n  Name a service, or enable its profile with --profile.")
	}
	if err := f.adjust(placed, all); err != nil {
		return err
	}

	set, err := f.findMove(ctx, a, placed, all)
	if err != nil {
		return err
	}
	defer set.Close()

	switch {
	case set != nil && !set.IsReleased():
		return f.runMove(ctx, a, set, placed)
	case set != nil && !f.DryRun && !f.noStart:
		return f.finishMove(ctx, a, set, placed, all)
	}

	// The old containers must not get the new files while an image is being built.
	resumeEdits := edits.Pause(a, project.Name)
	defer resumeEdits()

	if err := f.build.buildNeeded(ctx, a, placed, all); err != nil {
		return err
	}

	noteMissingDirectories(a, placed, all)
	began := time.Now()
	f.listing = &firstListing{app: a, project: placed}
	err = f.apply(ctx, a, f.files, placed, all)
	resumeEdits()
	if !f.DryRun {
		err = f.listing.finish(ctx, err)
	}

	isDetached := f.detach || f.noStart || !f.Wait.LikeCompose || f.DryRun || f.Format == client.FormatJSON
	if err == nil && !isDetached {
		for _, d := range all { // an image's VOLUME may have changed a key since adjust
			if isNamed(project, d.Name(), f.files.compose.Services) {
				f.logs.Names = append(f.logs.Names, d.Key)
			}
		}
		err = f.logs.Attach(ctx, a, began)
	}

	if ctx.Err() != nil && len(a.Result.Releases) > 0 {
		a.Talk("the services keep running; to stop them, use `colloid down`")
	}
	return err
}

// adjust applies the flags to the selected services.
func (f *upFlags) adjust(p *placedProject, all []draft) error {
	runs := func(name string) bool {
		stored := p.stored[deploy.KeyOf(p.stored, name)]
		return stored != nil && stored.Replicas > 0
	}

	for i := range all {
		d := &all[i]
		d.Starts = !f.noStart
		d.Recreates = f.recreateDependencies
		if isNamed(p.Project, d.Name(), f.files.compose.Services) {
			d.Recreates = f.recreate
			d.Reruns = d.Starts && len(f.files.compose.Services) > 0
		}
		if f.noStart && !runs(d.Name()) {
			d.Spec = workload.Stopped(d.Spec)
			continue
		}

		// The hosts keep to depends_on whenever they start a container.
		for _, dependency := range d.Spec.DependsOn {
			isSelected := slices.ContainsFunc(all, func(other draft) bool { return other.Name() == dependency.Name })
			if f.files.noDependencies && !dependency.Optional && !isSelected && !runs(dependency.Name) {
				return exit.Rejected(d.Name() + " would wait for " + dependency.Name + ", which is not running\n  Leave out --no-deps.")
			}
		}
	}
	return nil
}
