// Command colloid-lab runs disposable Colloid clusters on one machine and injects faults into them. See
// docs/guides/lab.md.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/spf13/cobra"

	"colloid.net/test/cluster"
	"colloid.net/test/demo"
)

// lab holds the global flags.
type lab struct{ binaries string }

func main() {
	cluster.RunKeeper()
	ctx, _ := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) // a closed pager must not leave a cluster behind
	self, _ := os.Executable()
	l := new(lab)

	root := &cobra.Command{
		Use: "colloid-lab", Short: "Run a disposable Colloid cluster on this machine and inject faults",
		Example: `  colloid-lab up
  colloid-lab kill 2
  colloid-lab colloid 1 status
  colloid-lab down
  colloid-lab chaos run partition`,
		SilenceErrors: true, SilenceUsage: true, CompletionOptions: cobra.CompletionOptions{DisableDefaultCmd: true},
	}

	root.PersistentFlags().StringVar(&l.binaries, "bin", filepath.Dir(self), "directory with the binaries to run")
	cobra.EnableCommandSorting = false
	root.AddCommand(l.up(), down())
	root.AddCommand(clusterCommands()...)
	root.AddCommand(l.hosts(), l.demo(), l.chaos(), l.year())

	err := root.ExecuteContext(ctx)
	if errors.Is(err, errSkipped) && ctx.Err() == nil {
		os.Exit(77)
	}

	if err != nil {
		if ctx.Err() != nil {
			err = errors.New("interrupted")
		}
		fmt.Fprintf(os.Stderr, "colloid-lab: %v\n", err)
		os.Exit(1)
	}
}

func (l *lab) demo() *cobra.Command {
	var options demo.Options
	command := &cobra.Command{
		Use: "demo", Short: "Take a Compose project through an update, a power cut and a rollback", Args: cobra.NoArgs,
		RunE: func(command *cobra.Command, _ []string) error {
			if options.Keep && len(cluster.Find(labName)) > 0 {
				return errExists
			}
			if err := checkHosts(options.Hosts); err != nil {
				return err
			}

			// The cluster's options depend on the programs that are installed.
			if !options.Tour && options.File == "" {
				demo.InstallPackages()
			}

			options.Cluster = l.options()
			if !options.Keep {
				options.Cluster.Name = demoName
			}

			return demo.Run(command.Context(), options)
		},
	}

	command.Flags().BoolVar(&options.Keep, "keep", false, "leave the cluster running as the lab")
	command.Flags().BoolVar(&options.Tour, "tour", false, "show the failover of processes, modules and a VIP instead")
	command.Flags().StringVarP(&options.File, "file", "f", "", "take this Compose file through a drain and a power cut instead")
	command.Flags().IntVar(&options.Hosts, "hosts", 3, hostsUsage)
	command.MarkFlagsMutuallyExclusive("file", "tour")
	command.MarkFlagsMutuallyExclusive("hosts", "tour")
	return command
}

const hostsUsage = "number of hosts: 3, or 2 with a witness"

func checkHosts(count int) error {
	if count != 2 && count != 3 {
		return errors.New("--hosts must be 2 or 3")
	}
	return nil
}
