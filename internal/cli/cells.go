package cli

import (
	"encoding/binary"
	"fmt"
	"io"
	"slices"
	"strings"

	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

func cellsCommand(a *app) *cobra.Command {
	var format outputFormat
	command := &cobra.Command{
		Use:     "cells",
		Short:   "List the cells (machines) in the cluster",
		Example: "  colloid cells\n  colloid cells -o json",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			return a.with(func(s *session) error {
				status, err := s.status(false)
				if err != nil {
					return err
				}
				if format == formatJSON {
					return a.printJSON(status.Cells)
				}
				return printCells(a.Output, status.Cells)
			})
		},
	}
	format.register(command)
	command.AddCommand(approveCommand(a), revokeCommand(a))
	return command
}

func printCells(w io.Writer, cells []api.CellInfo) error {
	t := newTable(w, "CELL", "HOST", "ADDRESS", "STATE", "REACH", "PATH", "RTT", "HEARD", "CPU", "MEMORY", "RUNTIMES",
		"INSTANCES", "VERSION").optional("RUNTIMES", "HEARD", "REACH", "VERSION", "RTT", "CPU", "MEMORY", "PATH")
	for _, c := range cells {
		state := memberStateOf(&c)
		switch {
		case c.Drained:
			state += " (drained)"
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
		t.row(c.ID, orDash(c.Hostname), c.Address, state, describeReach(c), describePath(c), describeRTT(c), heard,
			fmt.Sprintf("%dm", c.CPUMillicores), fmt.Sprintf("%dMiB", c.MemoryMiB),
			orDash(strings.Join(c.Runtimes, ",")), fmt.Sprint(c.Instances), orDash(c.Version))
	}
	return t.flush()
}

func forgetCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:               "forget CELL",
		ValidArgsFunction: a.completeFirst(cellNames),
		Short:             "Permanently remove a dead cell from the cluster",
		Long: `CELL is a cell ID, a unique ID prefix or a host name. The cluster stops waiting for the cell and deletes its
records. To remove a cell that is alive, run "colloid leave" on it instead. A forgotten cell rejoins if it
returns; "colloid cells revoke" prevents that.`,
		Example: "  colloid forget node3",
		Args:    cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, arguments []string) error {
			return a.with(func(s *session) error { return forgetCell(a, s, arguments[0]) })
		},
	}
}

func forgetCell(a *app, s *session, name string) error {
	status, err := s.status(false)
	if err != nil {
		return err
	}
	cell, err := findCell(status.Cells, name)
	if err != nil {
		return err
	}
	if cell.State == "alive" || cell.State == "leaving" || cell.Self {
		return fail(ExitError, "cell %s is %s: run `colloid leave` on that machine", cell.ID, printable(cell.State))
	}
	if cell.State == "gone" {
		a.data("%s has already left or been forgotten", cell.ID)
		return nil
	}
	var id uint64
	if _, err := fmt.Sscanf(cell.ID, "%016x", &id); err != nil {
		return fail(ExitError, "invalid cell ID %q from the daemon: %w", printable(cell.ID), err)
	}
	if err := s.call(api.CodeForget, binary.BigEndian.AppendUint64(nil, id), nil); err != nil {
		return s.explain("forget "+cell.ID, err)
	}
	a.data("%s forgotten", cell.ID)
	return nil
}

// findCell looks up a cell by ID, host name or ID prefix, in that order. If several cells have the name, it ignores
// departed ones.
func findCell(cells []api.CellInfo, name string) (api.CellInfo, error) {
	for _, matches := range []func(api.CellInfo) bool{
		func(c api.CellInfo) bool { return strings.EqualFold(c.ID, name) },
		func(c api.CellInfo) bool { return c.Hostname == name && c.State != "gone" },
		func(c api.CellInfo) bool { return c.Hostname == name },
		func(c api.CellInfo) bool { return strings.HasPrefix(c.ID, strings.ToLower(name)) },
	} {
		found := slices.DeleteFunc(slices.Clone(cells), func(c api.CellInfo) bool { return name == "" || !matches(c) })
		if len(found) == 1 {
			return found[0], nil
		} else if len(found) > 1 {
			return api.CellInfo{}, fail(ExitUsage, "%q matches %d cells: use a longer ID prefix", name, len(found))
		}
	}
	var hosts []string
	for _, c := range cells {
		hosts = append(hosts, c.Hostname)
	}
	return api.CellInfo{}, fail(ExitError, "cell %q not found%s: see colloid cells", name, suggest(name, hosts))
}

// describeReach formats a cell's reachability, which is unknown for dead and departed cells.
func describeReach(c api.CellInfo) string {
	if c.State == "dead" || c.State == "gone" {
		return "-"
	}
	return orDash(c.Reach)
}
