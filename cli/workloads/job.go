package workloads

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/instances"
	"colloid.net/cli/live"
	"colloid.net/cli/plan"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/internal/workload/syntax"
)

// fillTimeout is how long `colloid run` waits for a new volume that it has to fill.
const fillTimeout = 10 * time.Minute

// jobFlags are the flags of `colloid run`.
type jobFlags struct {
	files                    fileFlags
	variables, networks      []string
	build                    buildFlags
	attach                   attachFlag
	user, directory          string
	entrypoint               []string // nil keeps the template's, and an empty one removes it
	removeOrphans            bool
	keep, input              bool
	noDependencies, terminal bool

	missing    []workload.Block // dependencies of the template that the cluster lacks
	stopped    []string         // keys of those that were stopped
	awaited    []workload.Block // both of these, and the jobs among the other dependencies
	deployed   []workload.Block // all dependencies that the cluster has
	project    *placedProject   // nil unless the template is a Compose service
	ownProgram bool             // the job runs the template's program unchanged
}

// RunJobCommand returns `colloid run`.
func RunJobCommand(a *client.App) *cobra.Command {
	var flags jobFlags
	var streams instances.StreamFlags
	command := &cobra.Command{
		Use:   "run [flags] SERVICE|IMAGE:TAG [ARGUMENT...]",
		Short: "Run a one-off command in a new container",
		Long: `Runs a service or an image once on some host, connected to this command's standard input, output and error.
Every byte is delivered, and nothing is logged. The job is deleted afterwards.
The job gets a terminal if your standard input and output are terminals.

The exit status is the job's, or 125 if it could not run or the connection was lost. The job is then killed, and never
runs a second time. Signals are forwarded to it; a second Ctrl-C kills it.

SERVICE belongs to the Compose file in the working directory, or to the file of -f. The job gets its image, variables, files,
networks and volumes, but not its anonymous volumes, ports or DNS names. ARGUMENT replaces a Compose service's command and keeps its
entrypoint. In a workload file it replaces args or, if there are none, command. While a service with a writable volume
is running, ARGUMENT is required, because a second copy of its program could corrupt the data.
The dependencies of a Compose service are created or started first. If a deployed dependency differs from the file,
or is a job that has already run, the command only warns.

On a host, the command mounts a new volume on its directory, as "colloid up" does, unless you pass --attach=false.

If the job's image is newer than that of a deployed service, as in a migration, the command first takes snapshots of the
project's volumes. It prints the command that undoes the job, and "colloid rollback --with-data" undoes the job too.

An image needs a tag, so that a mistyped service never runs a stranger's image. -p PROJECT goes before "run".`,
		Example: "  colloid run --network shop-default redis:7 redis-cli -h cache ping\n" +
			"  colloid run --rm app ./manage.py clearsessions\n" +
			"  colloid run --rm app pg_dump -h db > backup.sql",
		Args:        cobra.MinimumNArgs(1),
		Annotations: client.Properties{Streams: true, TakesWords: true}.Annotations(),
		RunE: func(command *cobra.Command, arguments []string) error {
			flags.input, flags.terminal = streams.Input, streams.WantsTerminal(a)
			flags.files.compose.Services = arguments[:1]
			block, err := flags.template(a, arguments[0])
			if err != nil {
				return err
			}
			arguments = arguments[1:]
			if len(arguments) > 0 && arguments[0] == "--" {
				arguments = arguments[1:]
			}

			if flags.entrypoint != nil && len(flags.entrypoint)+len(arguments) == 0 {
				return exit.Errorf(exit.Usage, "--entrypoint is empty, which leaves nothing to run\n  Add a command.")
			}
			if flags.removeOrphans {
				warnOfOrphans(a, flags.project.orphans(), "run `colloid up -d --remove-orphans`")
			}

			basis := block.Key()
			if flags.project != nil {
				// An image's VOLUME may have given the service another kind.
				basis = cmp.Or(deploy.KeyOf(flags.project.stored, block.Name), basis)
				flags.project.unshareAnonymous(block)
				flags.files.hostCopies, flags.files.template = flags.project.hostCopies, block.Name
			}
			flags.makeJob(a, &block, arguments)
			token := rand.Text()
			block.Spec.Client = workload.ClientDigest(token)
			if err := block.Spec.Validate(); err != nil {
				return exit.Rejected(err.Error())
			}

			d, err := flags.files.prepareBlock(a, block)
			if err != nil {
				return exit.Rejected(err.Error())
			}

			d.basis = basis
			return flags.run(command.Context(), a, d, func(job *client.Replica) error {
				return instances.AttachJob(command.Context(), a, job, token, flags.input, flags.terminal, deploy.ExitNotRun)
			})
		},
	}

	flags.files.quiet = true
	flags.files.compose.Build = true
	flags.files.registerWith(command, "") // in Docker Compose, this -p publishes a port
	flags.files.registerPullPolicy(command)
	flags.build.register(command)
	flags.files.registerSelfContained(command)
	a.RegisterAccept(command, accept.FailedImage, accept.NewVolume, accept.NoSnapshot, accept.SameName)
	flags.attach.register(a, command)
	set := command.Flags()
	set.SetInterspersed(false)
	set.StringArrayVarP(&flags.variables, "env", "e", nil, "set NAME=VALUE, or pass on the local NAME; may be repeated")
	set.StringArrayVar(&flags.networks, "network", nil, "network to join; may be repeated")
	set.StringVarP(&flags.user, "user", "u", "", "run as USER[:GROUP]")
	set.Func("entrypoint", "replace the image's entrypoint with a `COMMAND`, or with none if it is empty", func(line string) (err error) {
		flags.entrypoint, err = compose.SplitCommand(line)
		return err
	})
	set.BoolVar(&flags.removeOrphans, "remove-orphans", false, "warn of the services that the Compose file no longer has")
	set.StringVarP(&flags.directory, "workdir", "w", "", "working directory in the container")
	streams.Register(set)
	set.BoolVar(&flags.keep, "keep", false, "do not delete the job afterwards, even on Ctrl-C")
	set.BoolVar(&flags.noDependencies, "no-deps", false, "do not start the dependencies of a Compose service")

	// Commands that were written for Docker have this flag.
	set.Bool("rm", false, "delete the job afterwards, which is the default")
	command.MarkFlagsMutuallyExclusive("rm", "keep")
	return command
}

// openProject returns the Compose project of -f or, unless name is an image, that of the working directory.
func (f *jobFlags) openProject(a *client.App, name string) (project *compose.Project, err error) {
	if isTagged(name) && len(f.files.files) == 0 {
		err = f.files.refuseComposeFlags()
	} else {
		project, err = f.files.openProject(a)
	}

	if err == nil && project == nil && f.build.always {
		err = exit.Errorf(exit.Usage, "--build needs a service of a Compose file")
	}
	return project, err
}

func isTagged(image string) bool { return client.WithTag(image) == image }

// template returns the workload on which the job is based.
func (f *jobFlags) template(a *client.App, name string) (workload.Block, error) {
	project, err := f.openProject(a, name)
	var blocks []workload.Block
	switch {
	case err != nil:
	case project != nil:
		name = workloadOf(project, name)
		f.project, err = placeProject(a, f.files, project)
		if err != nil {
			break
		}

		blocks = f.project.blocks
		needed, _ := selectServices(project, blocks, []string{name}) // an unknown name is reported below
		if at := slices.IndexFunc(needed, func(b workload.Block) bool { return slices.Contains(f.project.taken, b.Name) }); at >= 0 {
			err = exit.Rejected(plan.OutsideProject(needed[at].Name))
		}
		if !f.noDependencies {
			f.findDependencies(name, needed, f.project.stored)
		}
	case len(f.files.files) > 0:
		_, err = loadKeys(a, f.files, func(block workload.Block) (draft, error) {
			blocks = append(blocks, block)
			return named(block)
		})
	case !isTagged(name):
		err = exit.Errorf(exit.Usage, "%s is not a service, because this directory has no compose.yaml\n  To run an image, add its tag.", name)
	default:
		blocks, err = workload.Parse("run", []byte("job image {\nimage "+syntax.Quote(name)+"\n}"))
		name = "image"
	}

	if err != nil {
		return workload.Block{}, err
	}

	var names []string
	for _, block := range blocks {
		names = append(names, block.Name)
		if block.Name == name {
			return block, nil
		}
	}

	return workload.Block{}, exit.Errorf(exit.Usage, "the file does not define %s%s", name, client.Suggest(name, names))
}

// makeJob turns a workload into a uniquely named job that runs once and receives none of the workload's traffic.
func (f *jobFlags) makeJob(a *client.App, block *workload.Block, arguments []string) {
	s := block.Spec
	s.Stateful = len(s.Volumes) > 0
	if s.Stateful {
		s.Group = s.GroupName(block.Key())
	}

	block.Kind, block.Line = workload.KindJob, 0

	// The name begins like the workload's, so the keys and the host policy that cover the workload also cover its job.
	block.Name = fmt.Sprintf("%.40s-run-%.6s", block.Name, strings.ToLower(rand.Text()))
	f.ownProgram = len(arguments) == 0 && f.entrypoint == nil && !s.Job
	s.Job, s.Restart, s.Replicas, s.EveryCell, s.Schedule = true, workload.RestartNever, 1, false, ""
	if len(s.HostMounts) == 0 { // host policy grants paths to a project
		s.Project, s.ProjectSpelling = "", ""
	}
	s.TimeZone = ""
	s.Ports, s.VIPs, s.Ingress, s.Aliases = nil, nil, nil, nil
	s.ProxyProtocol = false
	s.ImageVolumes = nil
	s.DependsOn = slices.DeleteFunc(s.DependsOn, func(d workload.Dependency) bool {
		return !slices.ContainsFunc(f.awaited, func(b workload.Block) bool { return b.Name == d.Name })
	})
	f.awaited = requiredOf(s, f.awaited)
	s.Health, s.Update = workload.Health{Kind: workload.HealthNone}, workload.Update{}
	s.Networks = append(s.Networks, f.networks...)

	// Without args, the command of a workload file is a whole command line and not an entrypoint.
	commandIsWhole := f.project == nil && len(s.Command) > 0 && len(s.Arguments) == 0
	switch {
	case f.entrypoint != nil:
		s.Command, s.Arguments = slices.Concat(f.entrypoint, arguments), nil
	case len(arguments) == 0:
	case commandIsWhole:
		s.Command = arguments
	default:
		s.Arguments = arguments
	}

	s.User = cmp.Or(f.user, s.User)
	s.Container.WorkDir = cmp.Or(f.directory, s.Container.WorkDir)

	hasTerm := slices.ContainsFunc(s.Environment, func(v string) bool { return strings.HasPrefix(v, "TERM=") })
	if f.terminal && !hasTerm && s.Runtime == workload.RuntimeOCI {
		f.variables = slices.Insert(f.variables, 0, "TERM=xterm")
	}

	for _, variable := range f.variables {
		name, value, assigned := strings.Cut(variable, "=")
		if !assigned {
			value = a.Variable(name)
		}
		s.Environment = slices.DeleteFunc(s.Environment, func(v string) bool { return strings.HasPrefix(v, name+"=") })
		block.Sources = slices.DeleteFunc(block.Sources, func(o workload.Source) bool { return o.Name == name })

		if !assigned && value == "" && s.Runtime == workload.RuntimeOCI {
			s.Container.UnsetVariables = append(s.Container.UnsetVariables, name)
			continue
		}
		block.Sources = append(block.Sources, workload.Source{Name: name, Origin: workload.FromLiteral, From: value})
	}
}

// requiredOf returns those of the dependencies, which are in the order of their starts, without which a job cannot run.
func requiredOf(job *workload.Spec, dependencies []workload.Block) []workload.Block {
	required := map[string]bool{}
	require := func(spec *workload.Spec) {
		for _, d := range spec.DependsOn {
			required[d.Name] = required[d.Name] || !d.Optional
		}
	}

	require(job)
	for _, block := range slices.Backward(dependencies) {
		if required[block.Name] {
			require(block.Spec)
		}
	}

	return slices.DeleteFunc(slices.Clone(dependencies), func(b workload.Block) bool { return !required[b.Name] })
}

// warnOfDataDirectories names the local directories in which the operator may look in vain for a job's results.
func warnOfDataDirectories(a *client.App, job draft) {
	for _, v := range job.Spec.Volumes {
		if directory := job.Sources[v.Name].Directory; directory != "" && !v.ReadOnly && !live.IsAttached(a, directory, v.Name) {
			a.Talk("warning: files that the job writes to %s stay in the cluster, and do not appear in %s\n"+
				"  To get them, run `%s`, or write to standard output.",
				v.MountPath, directory, exportCommand(job.Spec.VolumeGroup(job.Key, 0)))
		}
	}
}

// run creates a job, calls attach once a host has accepted it, and then deletes it.
func (f *jobFlags) run(ctx context.Context, a *client.App, d draft, attach func(*client.Replica) error) error {
	var filler *volumes.Filler
	directories := &directoryChoice{flag: f.attach, job: &d}
	if f.project != nil {
		directories.project = f.project.Project
	}

	err := a.With(func(s *client.Session) (err error) {
		if err := f.attach.check(s, f.project != nil && !f.files.selfContained); err != nil {
			return err
		}

		directories.session = s
		f.project.sendEdits(ctx, s)
		if err := f.startDependencies(ctx, s); err != nil {
			return err
		}
		filler, err = f.createJob(ctx, s, d, directories)
		return err
	})
	if err != nil {
		return err
	}

	var job *client.Replica
	result := a.With(func(s *client.Session) error {
		if space, err := filler.MeasureSpace(ctx, s); err == nil && space.Err() != nil {
			return exit.Errorf(exit.Failed, "the job was not run, because %w", space.Err())
		}
		if err := filler.FillRemaining(ctx, s); err != nil {
			return err
		}

		defer redirectOutput(a, a.Errors)() // standard output belongs to the job
		directories.session = s
		return exit.Wrap("the job was not run", directories.attachRest(ctx, true))
	})
	warnOfDataDirectories(a, d)
	noteStale(a, f.project, filler.Filled, nil)
	if result == nil {
		job, result = deploy.AwaitJob(ctx, a, d.Key, f.awaited)
	}
	if result == nil {
		result = attach(job)
	}

	isDeleted := false
	if !f.keep {
		err := a.With(func(s *client.Session) error { return deleteJob(ctx, s, d.Key) })
		isDeleted = err == nil
	}
	if !isDeleted {
		a.Talk("colloid: the job was not deleted\n  Use `%s`.", cmdline.Format("colloid delete %s", d.Name()))
	}

	return result
}

// createJob writes a job once the choice about its directories is made, and returns the filler of its new volumes.
func (f *jobFlags) createJob(ctx context.Context, s *client.Session, d draft, directories *directoryChoice) (*volumes.Filler, error) {
	all := []draft{d}
	if err := f.files.refuseBesideDocker(ctx, s, f.project, all); err != nil {
		return nil, err
	}

	if f.project != nil {
		restore := redirectOutput(s.App, s.App.Errors)
		err := f.build.buildNeeded(ctx, s.App, f.project, all)
		restore()
		if err != nil {
			return nil, err
		}
	}

	goal, sources, err := f.files.complete(ctx, s, all)
	if err != nil {
		return nil, err
	}

	job := &goal.Workloads[0]
	job.Notes = nil // standard error belongs to the job too
	if f.ownProgram {
		job.Duplicates = d.basis
	}
	if f.project != nil {
		job.UnreadGroups = f.project.unreadFor(job.Spec)
		job.MissingVolumes = f.project.missingVolumes(job.Spec)
		job.Spellings = f.project.SpellingsOf(job.Spec)
	}

	if f.project != nil && f.project.getsImageOf(job.Spec) {
		if err := deploy.SnapshotBeforeRun(ctx, s, f.project.Name); err != nil {
			return nil, err
		}
	}

	defer redirectOutput(s.App, io.Discard)()
	c, err := deploy.CommitIf(ctx, s, goal, deploy.Flags{}, func(c *deploy.Change) error {
		defer s.App.HandlesInterrupt.Store(true) // Ctrl-C may still end the question
		if f.project == nil || len(c.Fills) == 0 {
			return nil
		}
		return directories.make(ctx, c)
	})
	if err != nil {
		return nil, err
	}
	return c.Filler(sources, fillTimeout), nil
}

// getsImageOf reports whether the image of a one-off job is about to replace that of a deployed service.
func (p *placedProject) getsImageOf(job *workload.Spec) bool {
	return slices.ContainsFunc(p.blocks, func(b workload.Block) bool {
		deployed := p.stored[deploy.KeyOf(p.stored, b.Name)]
		return b.Spec.Image == job.Image && deployed != nil && deployed.ImageDigest != job.ImageDigest
	})
}

func deleteJob(ctx context.Context, s *client.Session, key string) error {
	defer redirectOutput(s.App, io.Discard)()
	_, err := deploy.Commit(ctx, s, plan.Goal{Delete: []string{key}, Force: true}, deploy.Flags{})
	return err
}
