package cli

import (
	"context"
	"fmt"
	"time"

	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

// rolloutInterval is how often `rollout status --watch` polls.
const rolloutInterval = 500 * time.Millisecond

func rolloutCommand(a *app) *cobra.Command {
	command := &cobra.Command{
		Use:     "rollout",
		Short:   "Watch or undo the rollout of a workload",
		Example: "  colloid rollout status web --watch\n  colloid rollout undo web",
		Args:    cobra.NoArgs,
		RunE:    func(command *cobra.Command, _ []string) error { return command.Help() },
	}
	command.AddCommand(rolloutStatusCommand(a), rolloutUndoCommand(a), rolloutHistoryCommand(a))
	return command
}

func rolloutStatusCommand(a *app) *cobra.Command {
	var format outputFormat
	var watch bool
	var timeout time.Duration
	command := &cobra.Command{
		Use:   "status NAME",
		Short: "Show the progress of a rollout",
		Long: `Shows the version that each replica runs. Exits with status 0 if all replicas are ready at the desired version,
1 if the rollout is in progress, and 3 if it has failed or the key is in conflict. --watch waits until the rollout
fails or all replicas have been ready for ten seconds.`,
		Example:           "  colloid rollout status web --watch --timeout 5m",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: a.completeKeys,
		RunE: func(command *cobra.Command, arguments []string) error {
			if timeout != 0 && !watch {
				return fail(ExitUsage, "--timeout requires --watch")
			}
			if timeout < 0 {
				return fail(ExitUsage, "--timeout is %v, expected 0 (never) or more", timeout)
			}
			ctx, stop := a.out.while(command.Context())
			defer stop()
			if timeout > 0 {
				var cancel context.CancelFunc
				ctx, cancel = context.WithTimeout(ctx, timeout)
				defer cancel()
			}
			return a.with(func(s *session) error { return rolloutStatus(ctx, a, s, arguments[0], format, watch) })
		},
	}
	format.register(command)
	command.Flags().BoolVarP(&watch, "watch", "w", false, "wait until the update is complete or has failed")
	command.Flags().DurationVar(&timeout, "timeout", 0, "with --watch, exit with status 1 after this long (0 waits forever)")
	return command
}

func rolloutStatus(ctx context.Context, a *app, s *session, name string, format outputFormat, watch bool) error {
	key, err := s.fullKey(name)
	if err != nil {
		return err
	}
	last := ""
	for {
		status, err := s.statusOf([]string{key})
		if err != nil {
			return err
		}
		w := &status.Workloads[0]
		if format != formatJSON {
			w.Reason = withHostNames(status, w.Reason)
			for i := range w.Instances {
				w.Instances[i].Cell = withHostNames(status, w.Instances[i].Cell)
			}
		}
		exit := rolloutExit(w, watch)
		if line := rolloutLine(w); watch && line != last && format != formatJSON {
			a.talk("%s", line)
			last = line
		}
		if !watch || exit != ExitError {
			return printRollout(a, w, format, exit)
		}
		select {
		case <-ctx.Done():
			return printRollout(a, w, format, ExitError)
		case <-time.After(rolloutInterval):
		}
	}
}

// workloadStatus returns the status of one workload.
func (s *session) workloadStatus(key string) (*api.WorkloadStatus, error) {
	status, err := s.status(false)
	if err != nil {
		return nil, err
	}
	for i := range status.Workloads {
		if status.Workloads[i].Key == key {
			return &status.Workloads[i], nil
		}
	}
	return nil, fail(ExitError, "%s: not found: see colloid status", key)
}

// rolloutExit returns the exit status for a workload's state: ExitError while the rollout is in progress.
func rolloutExit(w *api.WorkloadStatus, settled bool) int {
	switch w.State {
	case "held", "stalled", "conflict", "invalid":
		return ExitNeedsHuman
	case "ok":
		for _, instance := range w.Instances {
			if instance.Digest != w.Digest && instance.State != "unreachable" {
				return ExitError // an old instance is still running
			}
		}
		if !settled || w.Good || w.Replicas == 0 {
			return ExitOK
		}
	}
	return ExitError
}

func rolloutLine(w *api.WorkloadStatus) string {
	line := fmt.Sprintf("%s: %s%s, %d of %d ready in version %s", w.Key, printable(w.State), reason(w.Reason), w.Ready,
		w.Replicas, printable(w.Digest))
	if w.Ready < w.Replicas && w.Serving > w.Ready {
		line += fmt.Sprintf(", %d serving in total", w.Serving)
	}
	return line
}

func printRollout(a *app, w *api.WorkloadStatus, format outputFormat, exit int) error {
	if format == formatJSON {
		if err := a.printJSON(w); err != nil {
			return err
		}
	} else if err := printReplicas(a, w); err != nil {
		return err
	}
	if exit != ExitOK {
		return silent(exit)
	}
	return nil
}

func printReplicas(a *app, w *api.WorkloadStatus) error {
	printWrapped(a.Output, "", rolloutLine(w))
	t := newTable(a.Output, "CELL", "SLOT", "VERSION", "STATE", "RESTARTS")
	for _, i := range w.Instances {
		version := "old " + i.Digest
		switch i.Digest {
		case w.Digest:
			version = "new " + i.Digest
		case w.Desired:
			version = "failed " + i.Digest
		}
		t.row(i.Cell, fmt.Sprint(i.Slot), version, i.State+reason(i.Reason), fmt.Sprint(i.Restarts))
	}
	return t.flush()
}
