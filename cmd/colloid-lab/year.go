package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/internal/timetext"
	"colloid.net/test/chaos"
	"colloid.net/test/cluster"
)

func (l *lab) year() *cobra.Command {
	command := &cobra.Command{
		Use: "year [KIND...]", Short: "Live through a year's releases and failures on real hosts, judged by outside clients",
		Long: "Draws events of all kinds, or of the named ones. Run it in the source tree. The kinds are:\n\n  " +
			strings.Join(chaos.YearKinds(), "\n  "),
		Example: "  colloid-lab year --seed 7 --events 10 release power-cut",
	}

	var verbose bool
	var layoutName string
	var options chaos.Options
	year := chaos.YearOptions{Output: os.Stdout}
	flags := command.Flags()
	flags.IntVar(&year.Events, "events", 0, "number of events (default: one of each kind)")
	flags.IntVar(&year.Hosts, "hosts", 3, "number of hosts: 3, 2 with a witness, or 1")
	flags.Uint64Var(&options.Seed, "seed", 0, "seed that selects the events (default: from the clock)")
	flags.StringVar(&layoutName, "layout", "lan", layoutUsage)
	flags.StringVar(&year.Packages, "packages", "", `directory with the output of "make packages" (default: package the binaries)`)
	flags.Var(timetext.Flag(&options.Timeout, 5*time.Minute), "timeout", "longest wait for each recovery, or 0 for no limit")
	flags.Var(timetext.Flag(&year.Interval, 200*time.Millisecond), "interval", "pause between two requests of a client")
	flags.BoolVarP(&verbose, "verbose", "v", false, "print the output of every command")

	command.RunE = func(command *cobra.Command, kinds []string) error {
		if year.Events < 0 || options.Timeout < 0 || year.Interval <= 0 {
			return errors.New("--interval must be positive, and --events and --timeout must not be negative")
		}
		if year.Hosts < 1 || year.Hosts > 3 {
			return errors.New("--hosts must be 1, 2 or 3")
		}

		layout, err := cluster.FindLayout(layoutName)
		if err != nil {
			return err
		}

		year.Kinds = kinds
		year.Layout = layout
		scenario, err := chaos.Year(year)
		if err != nil {
			return err
		}

		options.Seed = cmp.Or(options.Seed, uint64(time.Now().Unix()))
		options.Binaries = l.binaries
		options.Log = func(format string, arguments ...any) {
			if verbose {
				fmt.Fprintf(os.Stderr, format+"\n", arguments...)
			}
		}

		result := scenario.Run(command.Context(), options)
		printResult(result)
		switch result.Verdict {
		case chaos.Fail:
			return fmt.Errorf("the year failed; --seed %d draws the same events again", options.Seed)
		case chaos.Skip:
			return errSkipped
		}

		return nil
	}
	return command
}
