package cluster

import (
	"fmt"

	"colloid.net/cli/client"
	"colloid.net/cli/output"
	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

// RebalanceCommand returns `colloid cluster rebalance`.
func RebalanceCommand(a *client.App) *cobra.Command {
	var dryRun bool
	var format client.OutputFormat
	command := &cobra.Command{
		Use:   "rebalance",
		Short: "Spread running workloads over all hosts",
		Long: `Instances stay where they are when a host joins or recovers. This command brings the services of each project
together on one host, and moves whole projects from the fullest to the emptiest host. Other workloads move to the
hosts that would get them if they were started now. The command lists the moves and returns; "colloid status" shows
their progress. A project with a live directory returns to the host of that directory.

A stateless instance stops once its replacement is ready. An instance with volumes stops first, and its volumes move with
it. Jobs, and workloads that are unhealthy or set no_failover do not move. Outside a project, workloads that
share volumes move only to a host that is nearer to the other replicas of those volumes.`,
		Example: "  colloid cluster rebalance --dry-run",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			return a.With(func(s *client.Session) error {
				request := []byte{0}
				if dryRun {
					request[0] = api.RebalanceDryRun
				}

				var result api.Rebalance
				if err := s.Call(api.CodeRebalance, request, &result); err != nil {
					return s.Explain("rebalance", err)
				}
				if format == client.FormatJSON {
					return a.PrintJSON(result)
				}

				return printMoves(a, s, result.Moves)
			})
		},
	}

	command.Flags().BoolVar(&dryRun, "dry-run", false, "list the moves without making them")
	format.Register(command, api.Rebalance{})
	return command
}

func printMoves(a *client.App, s *client.Session, moves []api.Move) error {
	if len(moves) == 0 {
		a.Data("nothing to move")
		return nil
	}

	status, err := s.Status()
	if err != nil {
		return err
	}

	hosts := make(map[string]string)
	for _, c := range status.Cells {
		hosts[c.ID] = fmt.Sprintf("%s (%s)", output.OrDash(c.Hostname), output.ShortID(c.ID))
	}

	t := output.NewTable(a.Output, "WORKLOAD", "SLOT", "FROM", "TO")
	for _, m := range moves {
		t.Row(client.NameOf(m.Key), fmt.Sprint(m.Slot), hosts[m.From], hosts[m.To])
	}

	return t.Flush()
}
