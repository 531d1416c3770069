package workloads

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
)

// GetCommand returns `colloid get`.
func GetCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := &cobra.Command{
		Use:   "get KEY|PROJECT",
		Short: "Print the stored configuration of a workload or a project",
		Long: `Prints a workload as configuration text, and any other key as text or hexadecimal. If the key is in conflict,
prints all its values and exits with status 5.`,
		Example:           "  colloid get web",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: a.CompleteKeys,
		Annotations:       client.Properties{Immediate: true}.Annotations(),
		RunE: func(_ *cobra.Command, arguments []string) error {
			return a.With(func(s *client.Session) error {
				return s.Each(arguments[0], func(key string) error { return printKey(a, s, key, format) })
			})
		},
	}

	format.Register(command, client.Stored{})
	return command
}

func printKey(a *client.App, s *client.Session, name string, format client.OutputFormat) error {
	key, err := s.FullKey(name)
	if err != nil {
		return err
	}

	entries, err := s.Get(key)
	if err != nil {
		return err
	}
	if len(client.LiveValues(entries)) == 0 {
		return exit.Errorf(exit.Failed, "%s: not found", client.NameOf(key))
	}
	if err := revealForEditing(s, entries); err != nil {
		return err
	}

	if format == client.FormatJSON {
		if err := a.PrintJSON(entries); err != nil {
			return err
		}
	} else {
		fmt.Fprint(a.Output, renderEntries(entries))
	}

	if client.InConflict(entries) {
		deploy.AdviseOnConflict(s, entries)
		return exit.Silent(exit.Conflict)
	}

	return nil
}

// revealForEditing completes values that are printed, and so may be applied again.
func revealForEditing(s *client.Session, held *client.Stored) error {
	if held.IsUnsigned {
		s.App.Talk("warning: the hosts show no valid signature for %s\n  Review this text before you apply it.", client.NameOf(held.Key))
	}
	return s.Reveal(held)
}

// renderEntries formats a key's values. Conflicting values are commented out so that they cannot be applied by
// accident.
func renderEntries(entries *client.Stored) string {
	var b strings.Builder
	several := client.InConflict(entries)
	for _, v := range entries.Entries {
		text, err := client.FormatValue(entries.Key, v)
		if err != nil {
			fmt.Fprintf(&b, "# %s: invalid specification (%d bytes)\n", client.NameOf(entries.Key), len(v.Value))
			continue
		}

		fmt.Fprintf(&b, "# %s: written by cell %s\n", client.NameOf(entries.Key), v.Actor)
		if several {
			text = client.Commented(text)
		}

		for _, name := range v.Sealed {
			fmt.Fprintf(&b, "# sealed: %s\n", output.Printable(name))
		}

		b.WriteString(text)
	}

	return b.String()
}

// ExportCommand returns `colloid cluster export`.
func ExportCommand(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use:   "export",
		Short: "Print all workloads as configuration text",
		Long: `Prints all workloads, sorted by key, in the format that "colloid apply -f -" reads. Conflicting values are
printed as comments, and the command then exits with status 5.`,
		Example:     "  colloid cluster export > backup.colloid",
		Args:        cobra.NoArgs,
		Annotations: client.Properties{Streams: true}.Annotations(),
		RunE: func(*cobra.Command, []string) error {
			return a.With(func(s *client.Session) error { return exportAll(a, s) })
		},
	}
}

func exportAll(a *client.App, s *client.Session) error {
	all, err := s.Workloads()
	if err != nil {
		return err
	}

	code := exit.OK
	for _, kind := range client.WorkloadKinds {
		for _, held := range all {
			if !strings.HasPrefix(held.Key, string(kind)+".") {
				continue
			}
			if err := revealForEditing(s, held); err != nil {
				return err
			}

			fmt.Fprintln(a.Output, renderEntries(held))
			if client.InConflict(held) {
				deploy.AdviseOnConflict(s, held)
				code = exit.Conflict
			}
		}
	}

	if code != exit.OK {
		return exit.Silent(code)
	}

	return nil
}
