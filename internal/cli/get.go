package cli

import (
	"fmt"
	"strings"

	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

func getCommand(a *app) *cobra.Command {
	var format outputFormat
	command := &cobra.Command{
		Use:   "get KEY",
		Short: "Print a workload or the value of another key",
		Long: `Prints a workload as configuration text, and any other key as text or hexadecimal. If the key is in conflict,
prints all its values and exits with status 5.`,
		Example:           "  colloid get web",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: a.completeKeys,
		RunE: func(_ *cobra.Command, arguments []string) error {
			return a.with(func(s *session) error { return printKey(a, s, arguments[0], format) })
		},
	}
	format.register(command)
	return command
}

func printKey(a *app, s *session, name string, format outputFormat) error {
	key, err := s.fullKey(name)
	if err != nil {
		return err
	}
	entries, err := s.get(key)
	if err != nil {
		return err
	}
	if len(liveValues(entries)) == 0 {
		return fail(ExitError, "%s: not found", key)
	}
	if format == formatJSON {
		if err := a.printJSON(entries); err != nil {
			return err
		}
	} else {
		fmt.Fprint(a.Output, renderEntries(entries))
	}
	if inConflict(entries) {
		adviseConflict(a, entries)
		return silent(ExitConflict)
	}
	return nil
}

// renderEntries formats a key's values. Conflicting values are commented out so that they cannot be applied by
// accident.
func renderEntries(entries *api.Entries) string {
	var b strings.Builder
	several := inConflict(entries)
	for _, v := range entries.Entries {
		text, err := formatValue(entries.Key, v)
		if err != nil {
			fmt.Fprintf(&b, "# %s: invalid specification (%d bytes)\n", entries.Key, len(v.Value))
			continue
		}
		fmt.Fprintf(&b, "# %s: written by cell %s\n", entries.Key, v.Actor)
		if several {
			text = commented(text)
		}
		for _, name := range v.Sealed {
			fmt.Fprintf(&b, "# sealed: %s\n", printable(name))
		}
		b.WriteString(text)
	}
	return b.String()
}

func exportCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "export",
		Short: "Print all workloads as configuration text",
		Long: `Prints all workloads, sorted by key, in the format that "colloid apply -f -" reads. Conflicting values are
printed as comments, and the command then exits with status 5.`,
		Example: "  colloid export > backup.colloid",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			return a.with(func(s *session) error { return exportAll(a, s) })
		},
	}
}

func exportAll(a *app, s *session) error {
	exit := ExitOK
	for _, kind := range workloadKinds {
		keys, err := s.list(string(kind) + ".")
		if err != nil {
			return err
		}
		for _, key := range keys {
			entries, err := s.get(key)
			if err != nil {
				return err
			}
			if len(liveValues(entries)) == 0 {
				continue
			}
			fmt.Fprintln(a.Output, renderEntries(entries))
			if inConflict(entries) {
				adviseConflict(a, entries)
				exit = ExitConflict
			}
		}
	}
	if exit != ExitOK {
		return silent(exit)
	}
	return nil
}

// completeKeys provides shell completion for workload keys.
func (a *app) completeKeys(_ *cobra.Command, _ []string, prefix string) ([]cobra.Completion, cobra.ShellCompDirective) {
	var found []cobra.Completion
	err := a.with(func(s *session) error {
		for _, kind := range workloadKinds {
			keys, err := s.list(string(kind) + ".")
			if err != nil {
				return err
			}
			for _, key := range keys {
				if strings.HasPrefix(key, prefix) {
					found = append(found, key)
				}
			}
		}
		return nil
	})
	if err != nil {
		return nil, cobra.ShellCompDirectiveError
	}
	return found, cobra.ShellCompDirectiveNoFileComp
}
