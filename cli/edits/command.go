package edits

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
)

const commandName = "edits"

// Command returns the hidden commands through which the timer, and other users' sudo, reach the records.
func Command(a *client.App) *cobra.Command {
	parent := &cobra.Command{Use: commandName, Hidden: true}
	add := func(name string, count cobra.PositionalArgs, run func(*cobra.Command, []string) error) *cobra.Command {
		command := &cobra.Command{Use: name, Hidden: true, Args: count, Annotations: client.Properties{Scope: client.ScopeHost}.Annotations()}
		command.RunE = func(command *cobra.Command, names []string) error {
			if !a.Root || slices.ContainsFunc(names, func(name string) bool { return !workload.ValidName(name) }) {
				return exit.Errorf(exit.Usage, "%s needs root, and takes only the names of workloads or projects", command.CommandPath())
			}
			return run(command, names)
		}

		parent.AddCommand(command)
		return command
	}

	add("tick", cobra.NoArgs, func(*cobra.Command, []string) error { return exit.Wrap("send edits", Tick(a, time.Now())) })
	add("forget PROJECT", cobra.ExactArgs(1), func(command *cobra.Command, names []string) error { return Forget(command.Context(), a, names[0]) })

	var restarts bool
	add("send WORKLOAD...", cobra.MinimumNArgs(1), func(command *cobra.Command, names []string) error {
		return hostOf(a).sendAll(command.Context(), names, restarts)
	}).Flags().BoolVar(&restarts, "restarts", false, "the containers are about to be replaced")

	add("record", cobra.NoArgs, func(*cobra.Command, []string) error {
		var records []*record
		if err := json.NewDecoder(a.Input).Decode(&records); err != nil || slices.Contains(records, nil) {
			return exit.Errorf(exit.Usage, "expected a list of records on standard input")
		}
		return exit.Wrap("write the records", hostOf(a).put(records))
	})

	add("read", cobra.NoArgs, func(*cobra.Command, []string) error {
		var c plan.Copy
		if err := json.NewDecoder(a.Input).Decode(&c); err != nil {
			return exit.Errorf(exit.Usage, "read a copy from standard input: %w", err)
		}
		return a.PrintJSON(hostOf(a).readHostPath(c))
	})
	return parent
}
