package workloads

import (
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/internal/timetext"
	"colloid.net/ipc/api"
)

// RolloutStatusCommand returns `colloid releases status`.
func RolloutStatusCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	var wait bool
	var timeout time.Duration

	command := &cobra.Command{
		Use:   "status NAME|PROJECT",
		Short: "Show the progress of a rollout",
		Long: `Shows the version that each replica runs. Exits with status 0 if all replicas are ready at the desired version or
have completed, 1 if the rollout is in progress, and 3 if it has failed or the workload is in conflict. --wait waits
as "colloid up --wait" does, also for the routes, and has the same exit statuses.`,
		Example:           "  colloid releases status web --wait --timeout 5m",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: a.CompleteKeys,
		RunE: func(command *cobra.Command, arguments []string) error {
			if timeout != 0 && !wait {
				return exit.Errorf(exit.Usage, "--timeout requires --wait")
			}

			ctx, stop := a.Out.While(command.Context())
			defer stop()

			return a.With(func(s *client.Session) error {
				show := func() error {
					return s.Each(arguments[0], func(key string) error { return deploy.ShowRollout(s, key, format) })
				}
				if !wait {
					return show()
				}

				keys, err := s.Keys(arguments[0])
				if err != nil {
					return err
				}

				// Standard output has only the versions. The wait alone decides the exit status.
				restore := redirectOutput(a, a.Errors)
				err = deploy.AwaitServing(ctx, s, keys, timeout)
				restore()
				_ = show()
				return err
			})
		},
	}

	format.Register(command, api.WorkloadStatus{})
	command.Flags().BoolVar(&wait, "wait", false, "wait until the update is complete or has failed")
	command.Flags().Var(timetext.Flag(&timeout, 0), "timeout", "how long --wait waits, or 0 for no limit")
	return command
}
