package workloads

import (
	"context"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
)

// ScaleCommand returns `colloid scale`.
func ScaleCommand(a *client.App) *cobra.Command {
	var wait deploy.WaitFlags
	command := &cobra.Command{
		Use:   "scale NAME=REPLICAS...",
		Short: "Change the number of replicas of workloads",
		Long: `Adds or removes replicas without restarting the others. 0 stops a workload and keeps its volumes. The next
"colloid up" restores the number in the file.

After an automatic rollback, the command scales the version that is running and discards the version that failed. A
workload whose update has stalled can only be scaled down.`,
		Example:           "  colloid scale web=5 worker=0\n  colloid scale web 5 --wait",
		Args:              cobra.MinimumNArgs(1),
		ValidArgsFunction: a.CompleteKeys,
		RunE: func(command *cobra.Command, arguments []string) error {
			if len(arguments) == 2 && !strings.Contains(arguments[0], "=") {
				arguments = []string{strings.Join(arguments, "=")}
			}

			var edits []plan.Edit
			for _, argument := range arguments {
				name, text, _ := strings.Cut(argument, "=")
				count, err := strconv.ParseUint(text, 10, 16)
				if err != nil {
					return exit.Errorf(exit.Usage, "%.80q: expected NAME=REPLICAS with a number from 0 to 65535", argument)
				}
				edits = append(edits, plan.Edit{Key: name, Action: plan.Scale, Replicas: uint16(count)})
			}

			return a.With(func(s *client.Session) error { return scale(command.Context(), s, edits, wait) })
		},
	}

	wait.LikeCompose = true
	wait.Register(command)
	return a.InProject(command)
}

// scale carries out edits whose keys are still names.
func scale(ctx context.Context, s *client.Session, edits []plan.Edit, wait deploy.WaitFlags) (err error) {
	for i, e := range edits {
		edits[i].Key, err = s.WorkloadKey(e.Key)
		if err != nil {
			return err
		}
	}

	_, err = deploy.Commit(ctx, s, plan.Goal{Edits: edits}, deploy.Flags{Wait: wait})
	return err
}
