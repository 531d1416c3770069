package main

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/internal/timetext"
	"colloid.net/test/chaos"
)

func (l *lab) chaos() *cobra.Command {
	command := &cobra.Command{Use: "chaos", Short: "Run fault scenarios under traffic and sign a report",
		Args: cobra.NoArgs, RunE: func(command *cobra.Command, _ []string) error { return command.Help() }}
	command.AddCommand(&cobra.Command{
		Use: "list", Short: "List the scenarios", Args: cobra.NoArgs,
		Run: func(*cobra.Command, []string) {
			for _, s := range chaos.Scenarios {
				fmt.Printf("%s\n  fault:     %s\n  invariant: %s\n", s.Name, s.Fault, s.Invariant)
			}
		},
	}, l.chaosRun(), chaosVerify())

	return command
}

func (l *lab) chaosRun() *cobra.Command {
	var path, keyPath string
	var verbose bool
	var options chaos.Options
	command := &cobra.Command{
		Use: "run [SCENARIO...]", Short: "Run all scenarios, or the named ones, each on a new cluster",
		Example: "  colloid-lab chaos run leader-crash partition --report /tmp/report.json",
	}

	config, _ := os.UserConfigDir()
	flags := command.Flags()
	flags.StringVar(&path, "report", "chaos-report.json", "file to write the report to")
	flags.StringVar(&keyPath, "key", filepath.Join(config, "colloid", "lab.key"), "signing key; created if missing")
	flags.Var(timetext.Flag(&options.Timeout, 2*time.Minute), "timeout", "longest wait for each recovery, or 0 for no limit")
	flags.Uint64Var(&options.Seed, "seed", 0, "seed of the randomized scenarios, as in an earlier report (default: from the clock)")
	flags.BoolVarP(&verbose, "verbose", "v", false, "print each step, and the cells' logs after a failure")

	command.RunE = func(command *cobra.Command, names []string) error {
		if options.Timeout < 0 {
			return errors.New("--timeout must not be negative")
		}
		if options.Seed == 0 {
			options.Seed = uint64(time.Now().Unix())
		}

		scenarios, err := chaos.Select(names...)
		if err != nil {
			return err
		}

		key, err := chaos.LoadKey(keyPath)
		if err != nil {
			return err
		}

		report, err := chaos.NewReport(l.binaries, scenarios)
		if err != nil {
			return err
		}

		options.Binaries, options.Log = l.binaries, func(format string, arguments ...any) {
			if verbose {
				fmt.Fprintln(os.Stderr, time.Now().Format("15:04:05.000"), fmt.Sprintf(format, arguments...))
			}
		}

		err = report.Write(path, key) // find a bad path before the first scenario
		for i := 0; i < len(scenarios) && err == nil && command.Context().Err() == nil; i++ {
			report.Results[i] = scenarios[i].Run(command.Context(), options)
			printResult(report.Results[i])
			err = report.Write(path, key)
		}

		if err != nil {
			return fmt.Errorf("write the report: %w", err)
		}

		fmt.Printf("\nTo verify the report: colloid-lab chaos verify %s --signer %s\n", path, report.Signer)
		return summarize(report)
	}

	return command
}

func chaosVerify() *cobra.Command {
	var signer string
	command := &cobra.Command{
		Use: "verify REPORT --signer KEY", Short: "Check a report's signature and print it", Args: cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, arguments []string) error {
			text, err := os.ReadFile(arguments[0])
			if err != nil {
				return err
			}

			report, err := chaos.Verify(text, signer)
			if err != nil {
				return fmt.Errorf("verify %s: %w", arguments[0], err)
			}

			fmt.Printf("The signature is valid. Started %s on %s.\n", report.Started, report.Machine)
			for _, result := range report.Results {
				printResult(result)
			}

			return summarize(report)
		},
	}

	command.Flags().StringVar(&signer, "signer", "", `public key that "chaos run" printed`)
	cobra.CheckErr(command.MarkFlagRequired("signer"))
	return command
}

func printResult(r chaos.Result) {
	fmt.Printf("%s  %s: %s\n", r.Verdict, r.Name, cmp.Or(r.Reason, r.Invariant))
	for _, check := range r.Checks {
		if check.Verdict != chaos.Pass {
			fmt.Printf("      violated: %s: %s\n", check.Name, check.Detail)
		}
	}

	for _, name := range slices.Sorted(maps.Keys(r.Measurements)) {
		fmt.Printf("      %-24s %d\n", name, r.Measurements[name])
	}
}

// errSkipped causes exit status 77, the convention for skipped tests.
var errSkipped = errors.New("some scenarios were skipped")

func summarize(report *chaos.Report) error {
	count := map[chaos.Verdict]int{}
	for _, result := range report.Results {
		count[result.Verdict]++
	}

	fmt.Printf("%d passed, %d failed, %d skipped\n", count[chaos.Pass], count[chaos.Fail], count[chaos.Skip])
	switch {
	case count[chaos.Fail] > 0:
		return errors.New("some scenarios failed; run them with --verbose to see the cells' logs")
	case count[chaos.Skip] > 0:
		return errSkipped
	}

	return nil
}
