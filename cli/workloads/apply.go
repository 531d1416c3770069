package workloads

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/ipc/api"
	"colloid.net/ipc/operator"
)

// ApplyCommand returns `colloid apply`.
func ApplyCommand(a *client.App, findState StateFinder) *cobra.Command {
	var files fileFlags
	var build bool
	var builderName, at string
	flags := applyFlags{copy: copyFlags{findState: findState}}

	command := &cobra.Command{
		Use:   "apply [-f FILE] [SERVICE...]",
		Short: "Create or update workloads from a file",
		Long: `Validates all files, compares them with the cluster and writes the workloads that differ. Nothing is written
if any block is invalid. The result for each workload is printed on standard output:

  web created|updated|unchanged|retried|conflict

A key that has concurrent values, or that changed during the command, is a conflict and is left unchanged
unless --force is given. Applying the same file again changes nothing, except that a failed rollout or job is retried.
An update that unmounts or moves a volume, or points a VIP at an undeclared port, also needs --force.
Each apply that changes a project snapshots its volumes and records a release; see "colloid rollback".

An image changes only with its image line, with --build or with --pull. Use --pull to follow a tag that has moved in
the registry, or that you have pushed again from this machine.
Workloads that are not in the file are kept; remove them with "colloid delete".

Without -f, it reads the Compose file of the working directory and its override file, or those in $COMPOSE_FILE.
With SERVICE, it applies only those services of the project and their dependencies.

To apply exactly the changes that you have reviewed, pass the digest from --dry-run -o json to --seen.
Without --dry-run, -o json prints the result for each workload, the release and its URLs.

A new volume with from=, or for a writable Compose mount such as ./data, is filled from that local directory before its
workload first starts, and apply waits for that. If it is interrupted, run it again. A volume is never filled twice.

With --data-from, a new project starts on a copy of another's volumes, as they are now or were at a time. The hosts copy
the data among themselves. Secrets and routes come only from your files. A project that exists keeps its data.`,
		Example: "  colloid apply -f compose.yaml --wait\n  colloid apply -f web.colloid --set TAG=1.27 --dry-run\n" +
			"  colloid apply -p staging --data-from shop --wait",
		Args: cobra.ArbitraryArgs,
		RunE: func(command *cobra.Command, services []string) error {
			files.compose.Services = services
			if build {
				files.build = func(project *compose.Project, all []desired) error {
					return buildImages(command.Context(), a, builderName, project, all)
				}
			} else if builderName != "" {
				return exit.Errorf(exit.Usage, "--builder requires --build")
			}

			if flags.format == client.FormatJSON && !flags.dryRun {
				a.WantResult()
			}

			if err := flags.copy.complete(at); err != nil {
				return err
			}

			files.force = flags.force
			all, orphans, err := loadFiles(a, files)
			if err != nil {
				return err
			}

			if len(files.files) == 0 {
				flags.file = "." // the default files are in the working directory
			} else if files.files[0] != "-" {
				flags.file = files.files[0]
			}

			if flags.copy.from != "" {
				return flags.applyCopy(command.Context(), a, all, orphans)
			}
			return flags.apply(command.Context(), a, all, orphans)
		},
	}

	files.register(command)
	files.registerPull(command)
	files.registerSelfContained(command)
	flags.format.Register(command, client.Result{}, api.Plan{})
	command.Flags().StringVar(&flags.seen, "seen", "", "write nothing unless the changes are those of the dry run with this `DIGEST`")
	command.Flags().BoolVar(&flags.dryRun, "dry-run", false, "print the changes without applying them")
	command.Flags().BoolVar(&flags.force, "force", false, "apply despite a conflict, a changed volume mount or a suspicious VIP")
	command.Flags().BoolVar(&flags.removeOrphans, "remove-orphans", false, "delete the services that a Compose file no longer has")
	command.Flags().BoolVar(&files.awaitImport, "await-import", false,
		`start no workload on a new volume until "colloid volume import" has provided its data`)
	command.Flags().BoolVarP(&flags.yes, "yes", "y", false, "do not ask before turning off the failover of a synchronous volume")
	command.Flags().StringVar(&flags.copy.from, "data-from", "", "start a new project on a copy of the volumes of this `PROJECT`")
	command.Flags().StringVar(&at, "at", "", "with --data-from, "+AtUsage)
	command.MarkFlagsMutuallyExclusive("data-from", "await-import")
	flags.wait.registerForRelease(command)
	command.Flags().BoolVar(&build, "build", false, "build the images of a Compose file on this machine, and push them")
	registerBuilder(command, &builderName)
	command.MarkFlagsMutuallyExclusive("self-contained", "build")
	command.MarkFlagsMutuallyExclusive("seen", "force")
	command.MarkFlagsMutuallyExclusive("seen", "remove-orphans")
	command.MarkFlagsMutuallyExclusive("dry-run", "build")
	command.MarkFlagsMutuallyExclusive("dry-run", "wait")
	command.MarkFlagsMutuallyExclusive("await-import", "wait")
	return command
}

// applyFlags are the flags of `colloid apply` that matter once the files are loaded.
type applyFlags struct {
	wait                         waitFlags
	dryRun, force, removeOrphans bool
	yes                          bool
	copy                         copyFlags
	seen                         string // see checkSeen
	file                         string // see deployment
	format                       client.OutputFormat
}

func (f applyFlags) apply(ctx context.Context, a *client.App, all []desired, orphans []string) error {
	var steps []step
	deployed := &deployment{file: f.file}
	filler := newFiller(a, all, f.wait.timeout)
	write := func(s *client.Session) (err error) {
		steps, err = plan(s, all)
		if err != nil {
			return err
		}
		if err := f.checkPlan(s, steps, orphans); err != nil {
			return err
		}

		if err := f.confirmLostFailover(a, steps); err != nil {
			return err
		}

		warnOfDenials(ctx, a, steps)
		warnOfRemovedVolumes(a, steps)
		announcePorts(a, steps)
		if f.dryRun || !f.removeOrphans {
			warnOfOrphans(a, orphans)
			orphans = nil
		}
		if f.dryRun && f.format == client.FormatJSON {
			return printPlanJSON(a, steps, f.force)
		}
		if f.dryRun {
			return printPlan(a, steps, f.force)
		}

		// A workload that gains a volume stays at its old revision until that volume is complete.
		if err := filler.FillExisting(ctx, s); err != nil {
			return err
		}

		if err := deployed.begin(ctx, s, steps, orphans); err != nil {
			return err
		}
		return f.writeAll(a, s, steps, orphans)
	}
	if f.dryRun {
		return a.With(write)
	}

	return a.With(func(s *client.Session) error {
		if err := s.Atomically(func() error { return write(s) }); err != nil {
			return err
		}
		if err := deployed.record(s); err != nil {
			return err
		}
		if err := filler.FillRemaining(ctx, s); err != nil {
			return err
		}
		return deployed.finish(ctx, s, f.wait)
	})
}

// writeAll writes the steps and deletes the orphans. One that hands its volume on goes first, so that the cells know to
// wait for its exit. So does one that hands a route on, because a route has one owner.
func (f applyFlags) writeAll(a *client.App, s *client.Session, steps []step, orphans []string) error {
	renamed, err := findRenamed(s, steps, orphans)
	if err != nil {
		return err
	}

	owners, err := routeOwners(s, orphans)
	if err != nil {
		return err
	}
	for _, st := range steps {
		for _, route := range st.spec.Ingress {
			if owner := owners[route.Name()]; owner != "" && !slices.Contains(renamed, owner) {
				renamed = append(renamed, owner)
			}
		}
	}

	addsService := slices.ContainsFunc(steps, func(st step) bool { return st.applyResult == created && !st.spec.Job })
	if addsService && len(orphans) > 0 {
		a.Talk("warning: removed services stop at once, so a renamed one is down until it is ready under its new name")
	}

	if len(renamed) > 0 {
		if err := deleteAll(a, s, renamed, deletion{force: f.force, isRename: true}); err != nil {
			return err
		}
	}

	if err := applySteps(a, s, steps, f.force); err != nil {
		return err
	}

	others := slices.DeleteFunc(slices.Clone(orphans), func(key string) bool { return slices.Contains(renamed, key) })
	if len(others) == 0 {
		return nil
	}

	return deleteAll(a, s, others, deletion{force: f.force})
}

// checkPlan returns the reason why the steps must not be written, if there is one.
func (f applyFlags) checkPlan(s *client.Session, steps []step, orphans []string) error {
	var removed []string
	if f.removeOrphans {
		removed = orphans
	} else if err := checkRenames(s, steps, orphans); err != nil {
		return err
	}

	if err := validate(s, steps, removed); err != nil && !f.force {
		return err
	}

	if err := markRetries(s, steps); err != nil {
		return err
	}

	if err := checkSeen(steps, f.seen); err != nil {
		return err
	}

	return checkPorts(s, steps, removed)
}

func warnOfOrphans(a *client.App, keys []string) {
	for _, key := range keys {
		a.Talk("warning: %s is no longer in the project; `colloid apply --remove-orphans` deletes it", client.NameOf(key))
	}
}

// warnOfDenials reports the workloads that the local host's policy denies. That is not an error, because other hosts
// may have another policy.
func warnOfDenials(ctx context.Context, a *client.App, steps []step) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()

	for _, st := range steps {
		request := operator.Request{Operation: operator.OperationCheck, Spec: st.encoded, Launch: st.launch}
		_ = askRunnerd(ctx, a, request, nil, func(r operator.Reply) { // apply also works without a local runnerd
			if r.Denial != "" {
				a.Talk("warning: %s cannot run on hosts with this host's runnerd.policy: %s", client.NameOf(st.key), r.Denial)
			}
		})
	}
}

// applySteps writes and reports the steps in order. It stops at the first error.
func applySteps(a *client.App, s *client.Session, steps []step, force bool) error {
	if err := storeEnvironments(s, steps); err != nil {
		return err
	}

	code := exit.OK
	for _, st := range steps {
		result, err := writeStep(a, s, st, force)
		if err != nil {
			return err
		}
		reportWorkload(a, st.key, result)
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
func writeStep(a *client.App, s *client.Session, st step, force bool) (applyResult, error) {
	if st.applyResult == unchanged {
		return unchanged, nil
	}

	if st.applyResult == conflicted && !force {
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

	done := st.applyResult
	if done == conflicted {
		done = updated
	}

	var changed *client.ChangedError
	err := s.Write(client.Change{Basis: st.held, Value: st.encoded, IsOriginal: !st.isEdit, Force: force})
	switch {
	case err == nil:
		return done, nil
	case errors.As(err, &changed):
		return lostRace(a, st, changed.Now), nil
	}

	return "", s.Explain(st.key, err)
}

// lostRace handles a key that changed between the read and the write. An identical value is not a conflict.
func lostRace(a *client.App, st step, now *client.Stored) applyResult {
	if len(now.Entries) == 1 && !now.Entries[0].Deleted && bytes.Equal(now.Entries[0].Value, st.encoded) {
		return unchanged
	}
	if client.InConflict(now) {
		adviseConflict(a, now)
		return conflicted
	}

	a.Talk("colloid: %s was modified concurrently; review it with `colloid diff` and apply again", client.NameOf(st.key))
	return conflicted
}

func printPlan(a *client.App, steps []step, force bool) error {
	code := exit.OK
	for _, st := range steps {
		a.Data("%s %s (dry run)", client.NameOf(st.key), st.applyResult)
		printChanges(a, st)
		if st.applyResult == conflicted && !force {
			adviseConflict(a, st.held)
			code = exit.Conflict
		}
	}

	if code != exit.OK {
		return exit.Silent(code)
	}

	return nil
}

func printChanges(a *client.App, st step) {
	for _, change := range st.changes {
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
				steps, err := plan(s, all)
				if err != nil {
					return err
				}
				warnOfOrphans(a, orphans)
				if format == client.FormatJSON {
					return printPlanJSON(a, steps, false)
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

func printDifferences(a *client.App, steps []step) error {
	code := exit.OK
	for _, st := range steps {
		switch st.applyResult {
		case unchanged:
			continue
		case conflicted:
			adviseConflict(a, st.held)
			code = exit.Conflict
		}

		a.Data("%s %s", client.NameOf(st.key), map[applyResult]string{
			created: "is new", updated: "differs", conflicted: "is in conflict"}[st.applyResult])
		printChanges(a, st)
	}

	if code != exit.OK {
		return exit.Silent(code)
	}

	return nil
}
