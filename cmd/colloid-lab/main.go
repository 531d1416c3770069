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
	var keep bool
	command := &cobra.Command{
		Use: "demo", Short: "Deploy the examples on three cells, kill one and watch the failover", Args: cobra.NoArgs,
		RunE: func(command *cobra.Command, _ []string) error {
			options := l.options()
			if !keep {
				options.Name = demoName
			} else if len(cluster.Find(labName)) > 0 {
				return errExists
			}
			return demo.Run(command.Context(), options, keep)
		},
	}

	command.Flags().BoolVar(&keep, "keep", false, "leave the cluster running as the lab")
	return command
}
