package workloads

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/exit"
	"colloid.net/cli/instances"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/internal/workload/syntax"
	"colloid.net/ipc/api"
)

// exitNotRun is the status of `colloid run` if the job has no exit code. docker run uses the same one.
const exitNotRun = 125

// jobFlags are the flags of `colloid run`.
type jobFlags struct {
	files                    fileFlags
	variables, networks      []string
	user, entrypoint         string
	keep, input              bool
	noDependencies, terminal bool

	missing     []workload.Block // dependencies of the template that the cluster lacks
	stopped     []string         // keys of those that were stopped
	awaited     []workload.Block // both of these
	fromCompose bool             // the template is a Compose service
	ownProgram  bool             // the job runs the template's program unchanged
}

// RunJobCommand returns `colloid run`.
func RunJobCommand(a *client.App) *cobra.Command {
	var flags jobFlags
	var streams instances.StreamFlags
	command := &cobra.Command{
		Use:   "run [flags] IMAGE|SERVICE [ARGUMENT...]",
		Short: "Run a one-off job and print its output",
		Long: `Runs an image once on some host, connected to this command's standard input, output and error.
Every byte is delivered, and nothing is logged. The job is deleted afterwards.
The job gets a terminal if your standard input and output are terminals.

The exit status is the job's, or 125 if it could not run or the connection was lost. The job is then killed, and never
runs a second time. Signals are forwarded to it; a second Ctrl-C kills it.

With -f, the first argument is a service or workload in that file. The job gets its image, variables, files,
networks and volumes, but not its ports or DNS names. ARGUMENT replaces a Compose service's command and keeps its
entrypoint. In a workload file it replaces args or, if there are none, command. While a service with a writable volume
is running, ARGUMENT is required, because a second copy of its program could corrupt the data.
The dependencies of a Compose service are created or started first.

Beside a Compose file, a service needs no -f. To run an image that has the name of a service, add its tag.`,
		Example: "  colloid run --network shop-default redis:7 redis-cli -h cache ping\n" +
			"  colloid run -f compose.yaml app ./manage.py clearsessions\n" +
			"  colloid run -f compose.yaml app pg_dump -h db > backup.sql",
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

			basis := block.Key()
			flags.makeJob(a, &block, arguments)
			token := rand.Text()
			block.Spec.Client = workload.ClientDigest(token)
			if err := block.Spec.Validate(); err != nil {
				return Rejected(err.Error())
			}

			d, err := flags.files.prepareBlock(a, block)
			if err != nil {
				return Rejected(err.Error())
			}

			warnOfDataDirectories(a, d)
			if err := flags.startDependencies(command.Context(), a); err != nil {
				return err
			}

			d.basis, d.pull = basis, flags.files.pull
			return runJob(command.Context(), a, d, token, &flags)
		},
	}

	flags.files.register(command)
	flags.files.registerPull(command)
	flags.files.registerSelfContained(command)
	set := command.Flags()
	set.SetInterspersed(false)
	set.StringArrayVarP(&flags.variables, "env", "e", nil, "set NAME=VALUE, or pass on the local NAME; may be repeated")
	set.StringArrayVar(&flags.networks, "network", nil, "network to join; may be repeated")
	set.StringVarP(&flags.user, "user", "u", "", "run as USER[:GROUP]")
	set.StringVar(&flags.entrypoint, "entrypoint", "", "replace the image's entrypoint")
	streams.Register(set)
	set.BoolVar(&flags.keep, "keep", false, "do not delete the job afterwards, even on Ctrl-C")
	set.BoolVar(&flags.noDependencies, "no-deps", false, "do not start the dependencies of a Compose service")

	// Commands that were written for Docker have this flag.
	set.Bool("rm", false, "delete the job afterwards, which is the default")
	command.MarkFlagsMutuallyExclusive("rm", "keep")
	return command
}

// openProject returns the Compose project of -f or, if name is one of its services, that of the working directory.
func (f *jobFlags) openProject(a *client.App, name string) (*compose.Project, error) {
	isImage := strings.ContainsAny(name, ":/")
	if len(f.files.files) > 0 || isImage {
		return f.files.openProject(a)
	}

	files := f.files
	if err := files.useDefaultFiles(a); err != nil {
		return nil, err
	}

	project, err := files.openProject(a)
	if project == nil {
		return nil, err
	}
	if !project.Defines(name) && !project.Defines(project.WorkloadName(name)) {
		a.Talk("%s is not a service of the project, so it is run as an image", name)
		return f.files.openProject(a)
	}

	f.files = files
	return project, nil
}

// template returns the workload on which the job is based.
func (f *jobFlags) template(a *client.App, name string) (workload.Block, error) {
	project, err := f.openProject(a, name)
	var blocks []workload.Block
	switch {
	case err != nil:
	case project != nil:
		f.fromCompose = true
		if !project.Defines(name) {
			name = project.WorkloadName(name)
		}

		var specs map[string]*workload.Spec
		blocks, specs, err = projectBlocks(a, f.files, project)
		needed, _ := selectServices(project, blocks, []string{name}) // an unknown name is reported below
		if !f.noDependencies {
			f.findDependencies(slices.DeleteFunc(needed, func(b workload.Block) bool { return b.Name == name }), specs)
		}
	case len(f.files.files) > 0:
		_, err = loadKeys(a, f.files, func(block workload.Block) (Desired, error) {
			blocks = append(blocks, block)
			return named(block)
		})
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
	block.Name = fmt.Sprintf("run-%.40s-%.6s", block.Name, strings.ToLower(rand.Text()))
	f.ownProgram = len(arguments) == 0 && f.entrypoint == "" && !s.Job
	s.Job, s.Restart, s.Replicas, s.EveryCell, s.Schedule, s.Project = true, workload.RestartNever, 1, false, "", ""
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
	commandIsWhole := !f.fromCompose && len(s.Command) > 0 && len(s.Arguments) == 0
	switch {
	case f.entrypoint != "":
		s.Command, s.Arguments = []string{f.entrypoint}, arguments
	case len(arguments) == 0:
	case commandIsWhole:
		s.Command = arguments
	default:
		s.Arguments = arguments
	}

	if f.user != "" {
		s.User = f.user
	}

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
func warnOfDataDirectories(a *client.App, job Desired) {
	for _, v := range job.Spec.Volumes {
		if directory := job.sources[v.Name].Directory; directory != "" && !v.ReadOnly {
			a.Talk("warning: files that the job writes to %s stay in the cluster, and do not appear in %s\n"+
				"  To get them, run `%s`, or write to standard output.",
				v.MountPath, directory, cmdline.Format("colloid volumes export %s FILE.tar", job.Spec.VolumeGroup(job.Key, 0)))
		}
	}
}

func runJob(ctx context.Context, a *client.App, d Desired, token string, flags *jobFlags) error {
	all := []Desired{d}
	if err := complete(a, all, false); err != nil {
		return err
	}

	err := a.Change(func(s *client.Session) error {
		if flags.ownProgram {
			if err := s.Check(client.NameOf(d.basis), func(host *client.Session) error { return refuseSecondWriter(host, d) }); err != nil {
				return err
			}
		}

		steps, err := Plan(s, all)
		if err == nil {
			err = StoreEnvironments(s, steps)
		}
		if err == nil {
			a.HandlesInterrupt.Store(true)
			_, err = writeStep(a, s, steps[0], false)
		}

		return err
	})
	if err != nil {
		return err
	}

	var job *client.Replica
	result := a.With(func(s *client.Session) error { return NewFiller(a, all, fillTimeout).FillRemaining(ctx, s) })
	if result == nil {
		job, result = awaitJob(ctx, a, d.Key, flags.awaited)
	}
	if result == nil {
		result = instances.AttachJob(ctx, a, job, token, flags.input, flags.terminal, exitNotRun)
	}

	if flags.keep || a.With(func(s *client.Session) error { return deleteJob(s, d.Key) }) != nil {
		a.Talk("colloid: the job was not deleted\n  Use `%s`.", cmdline.Format("colloid delete %s", client.NameOf(d.Key)))
	}

	return result
}

func deleteJob(s *client.Session, key string) error {
	held, err := s.Get(key)
	if err != nil {
		return err
	}
	return s.Write(client.Change{Basis: held, Force: true})
}

// refuseSecondWriter returns an error if the workload on which a job is based is writing to the job's volumes. The lock
// files of databases do not keep a second copy out, because both have the same process ID in their containers.
func refuseSecondWriter(s *client.Session, job Desired) error {
	written := job.Spec.Unreplicated()
	if i := slices.IndexFunc(job.Spec.Volumes, func(v workload.Volume) bool { return !v.ReadOnly }); i >= 0 {
		written = []string{"volume " + job.Spec.Volumes[i].Name}
	}
	if !job.Spec.WritesData() {
		return nil
	}

	status, err := s.Status(false)
	if err != nil {
		return err
	}
	if w := client.FindWorkload(status, job.basis); w == nil || len(w.Instances) == 0 {
		return nil
	}

	return exit.Errorf(exitNotRun, "%s is running, and a second copy of it could corrupt %s\n"+
		"  Give the command to run, or stop it with `%s`.",
		client.NameOf(job.basis), written[0],
		cmdline.Format("colloid scale %s=0 --wait", client.NameOf(job.basis)))
}

// awaitJob waits until a cell has accepted a job, and returns that instance. It fails if one of the dependencies does.
func awaitJob(ctx context.Context, a *client.App, key string, dependencies []workload.Block) (job *client.Replica, err error) {
	names := []string{client.NameOf(key)}
	for _, block := range dependencies {
		names = append(names, block.Name)
	}

	transfers := newTransfers(a, 0)
	defer transfers.Clear()

	var p progress
	awaited := make([]progress, len(dependencies))
	err = a.With(func(s *client.Session) error {
		return s.Await(ctx, func() (bool, error) {
			status, err := s.Status(false)
			if err != nil {
				return false, err
			}

			w := client.FindWorkload(status, key)
			if w == nil {
				return false, exit.Errorf(exitNotRun, "%s was deleted", client.NameOf(key))
			}
			if p.failed(w) {
				return false, exit.Errorf(exitNotRun, "cannot run the job: %s", client.WithHostNames(status, w.Reason))
			}

			at := slices.IndexFunc(w.Instances, func(i api.InstanceInfo) bool { return i.State == api.InstanceStarting })
			if at >= 0 {
				job = &client.Replica{Key: key, Info: w.Instances[at]}
				return true, nil
			}
			if err := checkDependencies(status, dependencies, awaited); err != nil {
				return false, err
			}

			if w.State == api.WorkloadWaiting && w.Reason != p.line {
				p.line = w.Reason
				a.Talk("colloid: %s", client.WithHostNames(status, w.Reason))
			}

			transfers.follow(ctx, s, status, names)
			return false, nil
		})
	})
	if errors.Is(err, context.Canceled) {
		return nil, exit.Silent(exit.Interrupted)
	}

	return job, err
}

// checkDependencies returns an error if a dependency of a job has failed. awaited follows each of them.
func checkDependencies(status *api.Status, dependencies []workload.Block, awaited []progress) error {
	for i, block := range dependencies {
		w := client.FindWorkload(status, block.Key())
		if w != nil && awaited[i].failed(w) {
			return exit.Errorf(exitNotRun, "cannot run the job: its dependency %s is %s: %s", block.Name, w.State,
				client.WithHostNames(status, w.Reason))
		}
	}

	return nil
}
