package update

import (
	"context"
	"errors"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/edits"
	"colloid.net/cli/exit"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
)

// settings are the flags that --nightly stores for the timer.
type settings struct {
	MinAge      time.Duration `json:"min_age"`
	URLs        []string      `json:"urls,omitempty"`
	NoRehearsal bool          `json:"no_rehearsal,omitempty"`
	Deadline    time.Duration `json:"deadline"`
	Watch       time.Duration `json:"watch"`
}

// deadlineMax is the longest deadline that a spec can hold, in whole hours.
const deadlineMax = 18 * time.Hour

// flags is the command line of `colloid update`.
type flags struct {
	settings
	nightly, dryRun, yes bool
	format               client.OutputFormat

	scheduled, cleanUp bool          // the timer's
	clockOffset        time.Duration // lets a test pass the timer's waits
}

// Command returns `colloid update`.
func Command(a *client.App) *cobra.Command {
	var f flags
	command := &cobra.Command{
		Use:   "update PROJECT",
		Short: "Try a project's new images on a copy of its data, and deploy them if they work",
		Long: `Looks for image tags that have moved, and rehearses the update on an isolated copy of the project, with its real data.
Production changes only if the copy works. Run the command as root on a host.

The copy first starts with the old images. It then gets the new images and runs their jobs. The rehearsal fails if a job
fails, a container restarts, or a page no longer answers. The copy is deleted before the deploy, which is a release.

Only images change. The command reads no Compose file, and leaves built images and pinned digests alone. If production
fails all the same, the command rolls back only what cannot have changed data. It never restores data.

With --nightly, this host does all that between 02:00 and 06:00, and raises an alarm for each failure. It stores the
other flags for those runs. --nightly=false turns that off.`,
		Example:           "  sudo colloid update shop\n  sudo colloid update --nightly shop --url proxy=https://shop.example.com/",
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: a.CompleteKeys,
		Annotations:       client.Properties{Scope: client.ScopeHost}.Annotations(),
		RunE: func(command *cobra.Command, arguments []string) error {
			if err := f.check(a, command, arguments); err != nil {
				return err
			}
			if f.scheduled || f.cleanUp {
				return f.runTimer(command.Context(), a)
			}

			step := (*run).update
			if command.Flags().Changed("nightly") {
				step = (*run).switchNightly
			}
			return f.runFor(command.Context(), a, arguments[0], step)
		},
	}

	set := command.Flags()
	set.BoolVar(&f.nightly, "nightly", false, "let this host update the project every night")
	set.DurationVar(&f.MinAge, "min-age", 24*time.Hour, "with --nightly, how long this host must have seen a new image")
	set.StringArrayVar(&f.URLs, "url", nil, "also request `SERVICE=URL` at that service's container; may be repeated")
	set.BoolVar(&f.NoRehearsal, "no-rehearsal", false, "deploy without a copy, for a project that cannot be rehearsed")
	set.DurationVar(&f.Deadline, "deadline", time.Hour, "how long the copy may take to start, and to update")
	set.DurationVar(&f.Watch, "watch", time.Minute, "how long to watch the updated copy, and to repeat a request that fails")
	set.BoolVar(&f.dryRun, "dry-run", false, "print the new images and check the project, without a copy or a change")
	set.BoolVarP(&f.yes, "yes", "y", false, "do not ask for confirmation")
	f.format.Register(command, Report{})
	a.RegisterAccept(command, accept.FailedImage)
	command.MarkFlagsMutuallyExclusive("nightly", "dry-run")
	command.MarkFlagsMutuallyExclusive("no-rehearsal", "url")

	set.BoolVar(&f.scheduled, "scheduled", false, "do the timer's work")
	set.BoolVar(&f.cleanUp, "clean-up", false, "delete the copies that earlier runs have left")
	set.DurationVar(&f.clockOffset, "clock-offset", 0, "add this to the time by which the waits are measured")
	for _, name := range []string{"scheduled", "clean-up", "clock-offset"} {
		_ = set.MarkHidden(name) // the flag exists
	}
	return command
}

func (f *flags) check(a *client.App, command *cobra.Command, arguments []string) error {
	isTimer := f.scheduled || f.cleanUp
	switch {
	case isTimer != (len(arguments) == 0):
		return exit.Errorf(exit.Usage, "name one project, as in `colloid update shop`")
	case !isTimer && !workload.ValidName(arguments[0]):
		return exit.Errorf(exit.Usage, "invalid project %.80q, expected a name from `colloid ls`", arguments[0])
	case command.Flags().Changed("min-age") && !f.nightly:
		return exit.Errorf(exit.Usage, "--min-age needs --nightly")
	case f.MinAge < 0 || f.Watch < 0:
		return exit.Errorf(exit.Usage, "--min-age and --watch cannot be negative")
	case f.Deadline < time.Second || f.Deadline > deadlineMax:
		return exit.Errorf(exit.Usage, "--deadline is %v, expected 1s to 18h", f.Deadline)
	}

	for _, text := range f.URLs {
		if _, _, err := parseURL(text); err != nil {
			return err
		}
	}

	if !a.Root || !edits.MayBeHost(a) {
		return exit.Errorf(exit.Failed, "only root on a host can update a project\n  Log in to a host, and repeat the command with sudo.")
	}
	return nil
}

// runFor takes a step for one project, while no other run is active on this host.
func (f *flags) runFor(ctx context.Context, a *client.App, project string, step func(*run, context.Context) error) error {
	r := &run{flags: *f, app: a, Report: Report{Project: project, Images: []Image{}}}
	err := r.locked(ctx, step)
	if err != nil && r.Problem == "" {
		r.Problem = exit.CauseOf(err)
	}

	if f.format == client.FormatJSON && r.Result != "" {
		return errors.Join(a.PrintJSON(r.Report), err)
	}
	return err
}

// withOwnCell connects to this host's cell. No operator may be watching, so the session believes only the root key that the host pins.
func withOwnCell(a *client.App, f func(*client.Session) error) error {
	root, err := edits.PinnedRoot(a)
	if err != nil {
		return exit.Wrap("read this host's trust policy", err)
	}
	if root == (trust.Key{}) {
		return a.With(f)
	}
	return a.WithPinnedCell(root, f)
}
