package cli

import (
	"fmt"

	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

func rebalanceCommand(a *app) *cobra.Command {
	var dryRun bool
	var format outputFormat
	command := &cobra.Command{
		Use:   "rebalance",
		Short: "Spread running workloads over all cells",
		Long: `Instances stay where they are when a cell joins or recovers. This command moves them to the cells that would get
them if they were started now. It lists the moves and returns; "colloid status" shows their progress.

A stateless instance stops once its replacement is ready. A stateful one stops first, and its volumes move with
it. Jobs, and workloads that are unhealthy, set no_failover or share a group do not move.`,
		Example: "  colloid rebalance --dry-run",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			return a.with(func(s *session) error {
				request := []byte{0}
				if dryRun {
					request[0] = 1
				}
				var result api.Rebalance
				if err := s.call(api.CodeRebalance, request, &result); err != nil {
					return s.explain("rebalance", err)
				}
				if format == formatJSON {
					return a.printJSON(result)
				}
				return printMoves(a, s, result.Moves)
			})
		},
	}
	command.Flags().BoolVar(&dryRun, "dry-run", false, "list the moves without making them")
	format.register(command)
	return command
}

func printMoves(a *app, s *session, moves []api.Move) error {
	if len(moves) == 0 {
		a.data("nothing to move")
		return nil
	}
	status, err := s.status(false)
	if err != nil {
		return err
	}
	hosts := make(map[string]string)
	for _, c := range status.Cells {
		hosts[c.ID] = fmt.Sprintf("%s (%s)", orDash(c.Hostname), shortID(c.ID))
	}
	t := newTable(a.Output, "WORKLOAD", "SLOT", "FROM", "TO")
	for _, m := range moves {
		t.row(m.Key, fmt.Sprint(m.Slot), hosts[m.From], hosts[m.To])
	}
	return t.flush()
}
