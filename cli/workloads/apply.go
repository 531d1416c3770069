package workloads

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/exit"
	"colloid.net/cli/images"
	"colloid.net/cli/output"
	"colloid.net/ipc/api"
)

// A Copier lets `colloid apply` start a project on another's data.
type Copier interface {
	// Register adds the flags that ask for a copy, and Parse checks them.
	Register(command *cobra.Command)
	Parse() error
	// Apply takes the place of ApplyFlags.Apply.
	Apply(ctx context.Context, a *client.App, flags ApplyFlags, all []Desired, orphans []string) error
}

// ApplyCommand returns `colloid apply`.
func ApplyCommand(a *client.App, copier Copier) *cobra.Command {
	var files fileFlags
	var build bool
	var builderName string
	var flags ApplyFlags

	command := &cobra.Command{
		Use:   "apply [-f FILE] [SERVICE...]",
		Short: "Deploy a Compose project or a workload file",
		Long: `Creates or updates the services of a project, like "docker compose up -d". Without -f, the command reads the Compose
file in the working directory and its override file, or the files in $COMPOSE_FILE. With SERVICE, it applies only
those services and their dependencies.

The command validates all files first, and changes nothing if a file is invalid. It then prints the result for each
workload on standard output:

  web created|updated|unchanged|retried|conflict

Before it changes a project, apply takes snapshots of the project's volumes. It records the change as a release,
which "colloid rollback" can undo. Applying the same file again changes nothing, except that a failed rollout or job
is retried. Workloads that are not in the file keep running; remove them with --remove-orphans or "colloid delete".

A workload keeps its exact image until you change its image line, or pass --build or --pull. Use --pull when a tag
points to a new image, either in the registry or because you have pushed it again.

A writable mount such as ./data, or a volume with from=, is filled from that local directory once, before the
workload first starts. If the copy is interrupted, run apply again. A volume for an absolute path needs
--import-from or --start-empty the first time.

With --data-from, a new project starts on a copy of another project's volumes. Add --at to copy an earlier state.
Secrets and routes come only from your files. A project that already exists keeps its data.

If host policy does not allow something that the workloads need, apply prints one command that allows all of it.

Three changes need --force: overwriting a workload that someone else has changed concurrently, unmounting or moving
a volume, and pointing a virtual IP at a port that the workload does not declare.

For scripts, -o json prints the result for each workload, the release and its URLs. To apply exactly the changes
that you have reviewed, pass the digest from --dry-run -o json to --seen.`,
		Example: "  colloid apply -f compose.yaml --wait\n  colloid apply -f web.colloid --set TAG=1.27 --dry-run\n" +
			"  colloid apply -p staging --data-from shop --wait",
		Args: cobra.ArbitraryArgs,
		RunE: func(command *cobra.Command, services []string) error {
			files.compose.Services = services
			if build {
				files.build = func(project *compose.Project, all []Desired) error {
					return buildImages(command.Context(), a, builderName, project, all)
				}
			} else if builderName != "" {
				return exit.Errorf(exit.Usage, "--builder requires --build")
			}

			if flags.Format == client.FormatJSON && !flags.DryRun {
				a.WantResult()
			}

			if err := copier.Parse(); err != nil {
				return err
			}

			files.force = flags.Force
			files.imports.Allowed = files.allowed
			files.imports.StartEmpty = files.imports.StartEmpty || command.Flags().Changed("data-from")
			all, orphans, err := loadFiles(a, files)
			if err != nil {
				return err
			}

			if files.imports.Host != "" && !slices.ContainsFunc(all, Desired.importsPaths) {
				return Rejected("--import-from has no effect, because no absolute path is listed under `replicate` in x-colloid")
			}

			if len(files.files) == 0 {
				flags.File = "." // the default files are in the working directory
			} else if files.files[0] != "-" {
				flags.File = files.files[0]
			}

			return copier.Apply(command.Context(), a, flags, all, orphans)
		},
	}

	files.register(command)
	files.registerPull(command)
	files.registerSelfContained(command)
	flags.Format.Register(command, client.Result{}, api.Plan{})
	command.Flags().StringVar(&flags.Seen, "seen", "", "write nothing unless the changes are those of the dry run with this `DIGEST`")
	command.Flags().BoolVar(&flags.DryRun, "dry-run", false, "print the changes without applying them")
	command.Flags().BoolVar(&flags.Force, "force", false, "apply despite a conflict, a changed volume mount, a suspicious VIP or too little space for a copy")
	command.Flags().BoolVar(&flags.RemoveOrphans, "remove-orphans", false, "delete the services that a Compose file no longer has")
	command.Flags().BoolVar(&files.awaitImport, "await-import", false,
		`start no workload on a new volume until "colloid volumes import" has provided its data`)
	command.Flags().StringVar(&files.imports.Host, "import-from", "", "fill the new volumes for absolute paths from those paths on this `HOST`")
	command.Flags().BoolVar(&files.imports.StartEmpty, "start-empty", false, "let the new volumes for absolute paths start without data, unless they are imported")
	command.Flags().BoolVarP(&flags.Yes, "yes", "y", false, "do not ask before turning off a volume's failover, or before a copy joins a network of its source")
	copier.Register(command)
	flags.Wait.RegisterForRelease(command)
	command.Flags().BoolVar(&build, "build", false, "build the images of a Compose file on this machine, and push them")
	images.RegisterBuilder(command, &builderName)
	command.MarkFlagsMutuallyExclusive("self-contained", "build")
	command.MarkFlagsMutuallyExclusive("seen", "force")
	command.MarkFlagsMutuallyExclusive("seen", "remove-orphans")
	command.MarkFlagsMutuallyExclusive("dry-run", "build")
	command.MarkFlagsMutuallyExclusive("dry-run", "wait")
	command.MarkFlagsMutuallyExclusive("await-import", "import-from")
	command.MarkFlagsMutuallyExclusive("data-from", "import-from")
	command.MarkFlagsMutuallyExclusive("await-import", "wait")
	return command
}

// ApplyFlags are the flags of `colloid apply` that matter once the files are loaded.
type ApplyFlags struct {
	Wait                         WaitFlags
	DryRun, Force, RemoveOrphans bool
	Yes                          bool
	Seen                         string // see checkSeen
	File                         string // see deployment
	Format                       client.OutputFormat
}

// Apply writes the workloads that differ from the cluster, and records their release.
func (f ApplyFlags) Apply(ctx context.Context, a *client.App, all []Desired, orphans []string) error {
	var steps []Step
	deployed := &Deployment{file: f.File}
	filler := NewFiller(a, all, f.Wait.Timeout)
	write := func(s *client.Session) (err error) {
		steps, err = Plan(s, all)
		if err != nil {
			return err
		}
		if err := f.CheckPlan(s, steps, orphans); err != nil {
			return err
		}

		if err := f.confirmLostFailover(a, steps); err != nil {
			return err
		}

		if err := warnOfSharedNames(s, steps); err != nil {
			return err
		}

		if err := f.checkHosts(ctx, s, steps, filler); err != nil {
			return err
		}

		announce(a, steps)
		if f.DryRun || !f.RemoveOrphans {
			warnOfOrphans(a, orphans)
			orphans = nil
		}
		if f.DryRun && f.Format == client.FormatJSON {
			return PrintPlanJSON(a, steps, f.Force)
		}
		if f.DryRun {
			return PrintPlan(a, steps, f.Force)
		}

		// A workload that gains a volume stays at its old revision until that volume is complete.
		if err := filler.FillExisting(ctx, s); err != nil {
			return err
		}

		if err := deployed.Begin(ctx, s, steps, orphans); err != nil {
			return err
		}
		return f.WriteAll(a, s, steps, orphans)
	}
	if f.DryRun {
		return a.With(write)
	}

	return a.With(func(s *client.Session) error {
		if err := s.Atomically(func() error { return write(s) }); err != nil {
			return err
		}
		if err := deployed.Record(s); err != nil {
			return err
		}
		if err := filler.FillRemaining(ctx, s); err != nil {
			return err
		}
		return deployed.Finish(ctx, s, f.Wait)
	})
}

// announce prints the warnings and the advice that follow from the steps alone.
func announce(a *client.App, steps []Step) {
	WarnOfRemovedVolumes(a, steps)
	AnnouncePorts(a, steps)
	for _, line := range databaseAdvice(steps) {
		a.Talk("%s", line)
	}
}

// WriteAll writes the steps and deletes the orphans. One that hands its volume on goes first, so that the cells know to
// wait for its exit. So does one that hands a route on, because a route has one owner.
func (f ApplyFlags) WriteAll(a *client.App, s *client.Session, steps []Step, orphans []string) error {
	renamed, err := findRenamed(s, steps, orphans)
	if err != nil {
		return err
	}

	owners, err := routeOwners(s, orphans)
	if err != nil {
		return err
	}
	for _, st := range steps {
		for _, route := range st.Spec.Ingress {
			if owner := owners[route.Name()]; owner != "" && !slices.Contains(renamed, owner) {
				renamed = append(renamed, owner)
			}
		}
	}

	addsService := slices.ContainsFunc(steps, func(st Step) bool { return st.ApplyResult == Created && !st.Spec.Job })
	if addsService && len(orphans) > 0 {
		a.Talk("warning: removed services stop at once. If you have renamed a service, it is down until it is ready under its new name")
	}

	if len(renamed) > 0 {
		if err := deleteAll(a, s, renamed, deletion{force: f.Force, isRename: true}); err != nil {
			return err
		}
	}

	if err := applySteps(a, s, steps, f.Force); err != nil {
		return err
	}

	others := slices.DeleteFunc(slices.Clone(orphans), func(key string) bool { return slices.Contains(renamed, key) })
	if len(others) == 0 {
		return nil
	}

	return deleteAll(a, s, others, deletion{force: f.Force})
}

// CheckPlan returns the reason why the steps must not be written, if there is one.
func (f ApplyFlags) CheckPlan(s *client.Session, steps []Step, orphans []string) error {
	var removed []string
	if f.RemoveOrphans {
		removed = orphans
	} else if err := checkRenames(s, steps, orphans); err != nil {
		return err
	}

	if err := Validate(s, steps, removed); err != nil && !f.Force {
		return err
	}

	if err := checkAuthServices(s, steps); err != nil && !f.Force {
		return err
	}

	if err := markRetries(s, steps); err != nil {
		return err
	}

	if err := CheckSeen(steps, f.Seen); err != nil {
		return err
	}

	if err := checkGroupPorts(s, steps, removed); err != nil {
		return err
	}

	return CheckPorts(s, steps, removed)
}

func warnOfOrphans(a *client.App, keys []string) {
	var warnings []string
	for _, key := range keys {
		warnings = append(warnings, "warning: "+client.NameOf(key)+" is no longer in the project\n"+
			"  To delete such services, run `colloid apply --remove-orphans`.")
	}
	a.TalkGrouped(warnings)
}

// applySteps writes and reports the steps in order. It stops at the first error.
func applySteps(a *client.App, s *client.Session, steps []Step, force bool) error {
	if err := StoreEnvironments(s, steps); err != nil {
		return err
	}

	code := exit.OK
	for _, st := range steps {
		result, err := writeStep(a, s, st, force)
		if err != nil {
			return err
		}
		reportWorkload(a, st.Key, result)
		if result == conflicted {
			code = exit.Conflict
		}
	}

	if code != exit.OK {
		return exit.Silent(code)
	}

	return nil
}

// reportWorkload prints and records a workload's result.
func reportWorkload(a *client.App, key string, result applyResult) {
	a.Data("%s %s", client.NameOf(key), result)
	a.Result.Add(client.KindWorkload, client.NameOf(key), string(result))
}

// writeStep applies one step and returns its outcome.
func writeStep(a *client.App, s *client.Session, st Step, force bool) (applyResult, error) {
	if st.ApplyResult == Unchanged {
		return Unchanged, nil
	}

	if st.ApplyResult == conflicted && !force {
		adviseConflict(a, st.held)
		return conflicted, nil
	}

	// A service's kind is a part of its key, and changes with its first or last volume.
	if st.replaced != nil {
		result, err := deleteOne(a, s, st.replaced, force)
		if err != nil || result == conflicted {
			return result, err
		}
	}

	done := st.ApplyResult
	if done == conflicted {
		done = Updated
	}

	var changed *client.ChangedError
	err := s.Write(client.Change{Basis: st.held, Value: st.Encoded, IsOriginal: !st.IsEdit, Force: force})
	switch {
	case err == nil:
		return done, nil
	case errors.As(err, &changed):
		return lostRace(a, st, changed.Now), nil
	}

	return "", s.Explain(st.Key, err)
}

// lostRace handles a key that changed between the read and the write. An identical value is not a conflict.
func lostRace(a *client.App, st Step, now *client.Stored) applyResult {
	if len(now.Entries) == 1 && !now.Entries[0].Deleted && bytes.Equal(now.Entries[0].Value, st.Encoded) {
		return Unchanged
	}
	if client.InConflict(now) {
		adviseConflict(a, now)
		return conflicted
	}

	a.Talk("colloid: %s was modified concurrently\n  Review it with `colloid diff` and apply again.", client.NameOf(st.Key))
	return conflicted
}

// PrintPlan prints the result of a dry run.
func PrintPlan(a *client.App, steps []Step, force bool) error {
	code := exit.OK
	for _, st := range steps {
		a.Data("%s %s (dry run)", client.NameOf(st.Key), st.ApplyResult)
		PrintChanges(a, st)
		if st.ApplyResult == conflicted && !force {
			adviseConflict(a, st.held)
			code = exit.Conflict
		}
	}

	if code != exit.OK {
		return exit.Silent(code)
	}

	return nil
}

// PrintChanges prints the differences of one workload.
func PrintChanges(a *client.App, st Step) {
	for _, change := range st.Changes {
		a.Data("  %s", output.Printable(change))
	}
}

// DiffCommand returns `colloid diff`.
func DiffCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	var files fileFlags
	command := &cobra.Command{
		Use:     "diff [-f FILE]",
		Short:   "Compare a file with the workloads in the cluster",
		Long:    `Prints the changes that "colloid apply" would make, without making them.`,
		Example: "  colloid diff -f web.colloid",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			all, orphans, err := loadFiles(a, files)
			if err != nil {
				return err
			}

			return a.With(func(s *client.Session) error {
				steps, err := Plan(s, all)
				if err != nil {
					return err
				}
				warnOfOrphans(a, orphans)
				if format == client.FormatJSON {
					return PrintPlanJSON(a, steps, false)
				}
				return printDifferences(a, steps)
			})
		},
	}

	files.register(command)
	files.registerPull(command)
	format.Register(command, api.Plan{})
	return command
}

func printDifferences(a *client.App, steps []Step) error {
	code := exit.OK
	for _, st := range steps {
		switch st.ApplyResult {
		case Unchanged:
			continue
		case conflicted:
			adviseConflict(a, st.held)
			code = exit.Conflict
		}

		a.Data("%s %s", client.NameOf(st.Key), map[applyResult]string{
			Created: "is new", Updated: "differs", conflicted: "is in conflict"}[st.ApplyResult])
		PrintChanges(a, st)
	}

	if code != exit.OK {
		return exit.Silent(code)
	}

	return nil
}
