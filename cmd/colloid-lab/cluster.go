package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/internal/testenv"
	"colloid.net/test/chaos"
	"colloid.net/test/cluster"
)

// Prefixes of cluster directories.
const (
	labName  = "colloid-lab"
	demoName = "colloid-demo"
)

var errExists = errors.New(`a lab already exists; remove it with "colloid-lab down"`)

func (l *lab) options() cluster.Options {
	options := cluster.Options{Name: labName, Binaries: l.binaries, Named: true,
		Helpers:  []string{"consoled", "controld", "edged"},
		Programs: []string{"hello"}, Modules: []string{"hello.wasm"}, PolicyLines: "allow_unlimited true\n"}
	if testenv.Has(testenv.NetworkNamespaces) {
		options.Helpers = append(options.Helpers, "bpfd", "gwd")
	}
	options.AllowSyncVolumes()
	return options
}

func (l *lab) up() *cobra.Command {
	var cells, members int
	command := &cobra.Command{
		Use: "up", Short: "Start a cluster and leave it running", Args: cobra.NoArgs,
		RunE: func(command *cobra.Command, _ []string) error {
			if cells < 1 || cells > 200 {
				return errors.New("--cells must be between 1 and 200")
			}
			if members > cells || !slices.Contains([]int{0, 1, 3, 5}, members) {
				return errors.New("--control must be 1, 3 or 5, and at most --cells")
			}
			if len(cluster.Find(labName)) > 0 {
				return errExists
			}

			options := l.options()
			options.Cells = cells
			c, err := cluster.Start(command.Context(), options)
			if errors.Is(err, os.ErrNotExist) {
				return fmt.Errorf(`%w; run "make lab" or set --bin`, err)
			} else if err != nil {
				return err
			}

			for i := 0; i < cells && c.Namespaced(); i++ {
				err = errors.Join(err, c.MakeGateway(i, "", ""))
			}

			if err == nil && members > 0 {
				err = c.EnableControl(command.Context(), c.Cells[:members]...)
			}
			if err != nil {
				return errors.Join(err, c.Close())
			}

			return status(command.Context(), c, nil)
		},
	}

	command.Flags().IntVar(&cells, "cells", 3, "number of cells")
	command.Flags().IntVar(&members, "control", 0, "enable the control plane with this many members")
	return command
}

func down() *cobra.Command {
	var all bool
	command := &cobra.Command{
		Use: "down", Short: "Stop the cluster and delete its files", Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) (err error) {
			found := cluster.Find(labName)
			if all {
				found = slices.Concat(found, cluster.Find(demoName), cluster.Find(chaos.ClusterName), cluster.Find(hostsName))
			}
			if len(found) == 0 {
				fmt.Println("no lab is running")
			}

			for _, directory := range found {
				fmt.Println("removing", directory)
				err = errors.Join(err, cluster.Stop(directory))
			}

			return err
		},
	}

	command.Flags().BoolVar(&all, "all", false, "also remove all hosts, and the clusters of demos and chaos runs")
	return command
}

// An action operates on the running lab.
type action func(ctx context.Context, c *cluster.Cluster, arguments []string) error

func clusterCommands() []*cobra.Command {
	return []*cobra.Command{
		onLab("status", "Show the cells, their addresses and their faults", status),
		onLab("kill CELL...", "Cut the power of cells; their disks are kept",
			eachCell(func(cell *cluster.Cell, _ context.Context) error { return cell.PowerOff() })),
		onLab("start CELL...", "Start killed cells", eachCell(start)),
		onLab("pause CELL...", "Suspend all processes of cells",
			eachCell(func(cell *cluster.Cell, _ context.Context) error { cell.Pause(); return nil })),
		onLab("partition CELL...", "Separate cells from the others; clients still reach both sides", partition),
		onLab("heal", "Remove the partition and resume paused cells",
			func(_ context.Context, c *cluster.Cluster, _ []string) error { return c.Heal() }),
		onLab("colloid CELL COMMAND...", "Run a colloid command against a cell", colloid),
		onLab("client COMMAND...", "Run a command, such as curl, on the cells' network", client),
	}
}

// onLab returns a command that needs at least the arguments that use names.
func onLab(use, short string, do action) *cobra.Command {
	command := &cobra.Command{Use: use, Short: short, RunE: func(command *cobra.Command, arguments []string) error {
		if n := strings.Count(use, " "); len(arguments) < n || n == 0 && len(arguments) > 0 {
			return errors.New("usage: colloid-lab " + use)
		}

		found := cluster.Find(labName)
		if len(found) == 0 {
			return errors.New(`this user has no lab; start one with "colloid-lab up"`)
		}

		c, err := cluster.Open(found[0])
		if err != nil {
			return err
		}

		return do(command.Context(), c, arguments)
	}}

	command.Flags().SetInterspersed(false)
	return command
}

// findCells resolves names such as "cell-2" or "2".
func findCells(c *cluster.Cluster, names []string) (cells []*cluster.Cell, err error) {
	for _, name := range names {
		i := slices.IndexFunc(c.Cells, func(c *cluster.Cell) bool { return c.Name == name || c.Name == "cell-"+name })
		if i < 0 {
			return nil, fmt.Errorf("unknown cell %q: use a number from 1 to %d", name, len(c.Cells))
		}
		cells = append(cells, c.Cells[i])
	}
	return cells, nil
}

func eachCell(do func(*cluster.Cell, context.Context) error) action {
	return func(ctx context.Context, c *cluster.Cluster, names []string) error {
		cells, err := findCells(c, names)
		for _, cell := range cells {
			err = errors.Join(err, do(cell, ctx))
		}
		return err
	}
}

func start(cell *cluster.Cell, ctx context.Context) error {
	if err := cell.PowerOn(ctx); err != nil {
		return err
	}
	return cluster.WaitFor(ctx, time.Minute, cell.Name+" to answer", func(ctx context.Context) error {
		_, err := cell.Status(ctx)
		return err
	})
}

func partition(_ context.Context, c *cluster.Cluster, names []string) error {
	cells, err := findCells(c, names)
	if err != nil {
		return err
	}
	return c.Partition(cells...)
}

func status(_ context.Context, c *cluster.Cluster, _ []string) error {
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "CELL\tADDRESS\tSTATE")
	for _, cell := range c.Cells {
		fmt.Fprintf(table, "%s\t%s\t%s\n", cell.Name, cell.Address, cell.State())
	}

	fmt.Fprintf(table, "\nLogs, state and policies:\t%s\nAllowed binary:\t%s\n", c.Directory, c.Program("hello"))
	if c.Namespaced() {
		fmt.Fprintf(table, "VIP pool:\t%s to %s\n", c.VIP(0), c.VIP(15))
	}

	return table.Flush()
}

func colloid(ctx context.Context, c *cluster.Cluster, arguments []string) error {
	cells, err := findCells(c, arguments[:1])
	if err != nil {
		return err
	}
	return foreground(cells[0].CLI(ctx, arguments[1:]...))
}

func client(_ context.Context, c *cluster.Cluster, arguments []string) error {
	run := func() error { return foreground(exec.Command(arguments[0], arguments[1:]...)) }
	if c.Namespaced() {
		return c.Outside(run)
	}
	return run()
}

// foreground replaces this process with command, which inherits the calling thread's network namespace.
func foreground(command *exec.Cmd) error {
	if command.Err != nil {
		return command.Err
	}
	return fmt.Errorf("run %s: %w", command.Path, syscall.Exec(command.Path, command.Args, command.Environ()))
}
