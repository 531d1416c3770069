package cluster

import (
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/cli/security"
	"colloid.net/cli/volumes"
	"colloid.net/ipc/api"
)

// CellsCommand returns `colloid cells`.
func CellsCommand(a *client.App) *cobra.Command {
	command := &cobra.Command{
		Use:     "cells",
		Short:   "List, add, drain and remove the cluster's hosts",
		Example: "  colloid cells\n  colloid cells drain host2",
	}

	command.AddCommand(listCellsCommand(a), approveCommand(a), labelCommand(a), DrainCommand(a), UncordonCommand(a),
		LeaveCommand(a), ForgetCommand(a), AcceptLossCommand(a), security.RevokeCommand(a))
	return command
}

func listCellsCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := &cobra.Command{
		Use:         "ls",
		Short:       "List the hosts in the cluster",
		Example:     "  colloid cells\n  colloid cells ls -o json",
		Args:        cobra.NoArgs,
		Annotations: client.Properties{Immediate: true}.Annotations(),
		RunE: func(*cobra.Command, []string) error {
			return a.With(func(s *client.Session) error {
				status, err := s.Status()
				if err != nil {
					return err
				}
				if format == client.FormatJSON {
					return a.PrintJSON(status.Cells)
				}

				defer a.NoteOutdatedProcesses(status)
				return printCells(a.Output, status.Cells)
			})
		},
	}

	format.Register(command, []api.CellInfo{})
	return command
}

func printCells(w io.Writer, cells []api.CellInfo) error {
	t := output.NewTable(w, "CELL", "HOST", "ADDRESS", "STATE", "REACH", "PATH", "RTT", "HEARD", "CPU", "MEMORY", "RUNTIMES",
		"INSTANCES", "VERSION").Optional("RUNTIMES", "HEARD", "REACH", "VERSION", "RTT", "CPU", "MEMORY", "PATH")
	for _, c := range cells {
		state := client.MemberStateOf(&c)
		switch {
		case c.Drained:
			state += describeDrain(c)
		case !c.InPlacement && c.State == "alive":
			state += " (no new work)"
		}

		heard := "never"
		switch {
		case c.Self:
			heard = "self"
		case c.HeardSeconds >= 0:
			heard = fmt.Sprintf("%.1fs ago", c.HeardSeconds)
		}

		t.Row(c.ID, output.OrDash(c.Hostname), c.Address, state, describeReach(c), describePath(c), describeRTT(c), heard,
			fmt.Sprintf("%dm", c.CPUMillicores), fmt.Sprintf("%dMiB", c.MemoryMiB),
			output.OrDash(strings.Join(c.Runtimes, ",")), fmt.Sprint(c.Instances), output.OrDash(c.Version))
	}

	return t.Flush()
}

// ForgetCommand returns `colloid cells forget`.
func ForgetCommand(a *client.App) *cobra.Command {
	var yes bool
	command := &cobra.Command{
		Use:               "forget CELL",
		ValidArgsFunction: a.CompleteFirst(client.CellNames),
		Short:             "Permanently remove a dead host from the cluster",
		Long: `Makes the cluster stop waiting for a dead host, and deletes the host's records. CELL is a host name, a cell ID or a
unique ID prefix.

To remove a host that is still running, run "colloid cells leave" on it instead. A forgotten host joins again if it
comes back; "colloid cells revoke" prevents that.`,
		Example: "  colloid cells forget node3",
		Args:    cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, arguments []string) error {
			return a.With(func(s *client.Session) error { return forgetCell(a, s, arguments[0], yes) })
		},
	}

	command.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask before giving up the cluster's backups or notifications")
	a.RegisterAccept(command, accept.LoseData)
	return command
}

func forgetCell(a *client.App, s *client.Session, name string, yes bool) error {
	id, err := s.ResolveCell(name)
	if err != nil {
		return err
	}

	status, err := client.AgreeOnStatus(s, "cell "+id, func(status client.Agreed) any {
		cell, _ := client.FindCell(status.Cells, id)
		return []any{status.Cell.Cluster, cell.ID, cell.State, cell.Unreached, cell.Self}
	})
	if err != nil {
		return err
	}

	cell, err := client.FindCell(status.Cells, id)
	if err != nil {
		return err
	}

	// A host that is in a minority declares no other host dead. meshd decides whether it has waited long enough.
	isAnswering := cell.State == api.MemberAlive && !cell.Unreached
	if isAnswering || cell.State == api.MemberLeaving || cell.Self {
		return exit.Errorf(exit.Failed, "cell %s is %s\n  Run `colloid cells leave` on that machine.", cell.ID, output.Printable(string(cell.State)))
	}
	if cell.State == "gone" {
		a.Data("%s has already left or been forgotten", cell.ID)
		a.Result.Add(client.KindCell, cell.ID, "unchanged")
		return nil
	}

	// A script that knows a host by its ID may accept the loss under that name too.
	if !a.Accepted.Names(accept.LoseData, cell.ID) {
		if err := a.Refuse(exit.Failed, volumes.RefuseLostData(status.Status(), cell.ID)); err != nil {
			return err
		}
	}
	if err := confirmRemoval(a, status.Status(), cell.ID, yes); err != nil {
		return err
	}

	if err := s.Forget(cell.ID); err != nil {
		return err
	}

	a.Data("%s forgotten", cell.ID)
	a.Result.Add(client.KindCell, cell.ID, "forgotten")
	volumes.NoteDeparture(a, status.Status(), cell.ID)
	return a.DropCells(status.Cell.Cluster, []string{cell.ID}, client.CellsLeft)
}

// describeReach formats a cell's reachability, which is unknown for dead and departed cells.
func describeReach(c api.CellInfo) string {
	if c.State == "dead" || c.State == "gone" {
		return "-"
	}
	return output.OrDash(c.Reach)
}

func describeDrain(c api.CellInfo) string {
	if c.InPlacement {
		return " (drained, but works because no other host can)"
	}
	return " (drained)"
}
