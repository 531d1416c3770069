package workloads

import (
	"errors"
	"strconv"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/cmdline"
)

type resolveFlags struct {
	file      string
	variables []string
	allowed   []string
	take      int
	seen      string
}

// ResolveCommand returns `colloid resolve`.
func ResolveCommand(a *client.App) *cobra.Command {
	var flags resolveFlags
	command := &cobra.Command{
		Use:   "resolve KEY --take N | --from-file FILE",
		Short: "Choose between conflicting changes to a workload",
		Long: `If a workload is changed on two hosts at once, for example during a network partition, the cluster keeps both values
and waits for your choice. Use --take with a number from "colloid status" to keep one value, or --from-file to
supply a new value. The replaced values are printed in full on standard error.

KEY is the name of the workload, or another key that status lists as a conflict. With --seen, the command fails if
the values have changed since status printed that digest.`,
		Example:           "  colloid resolve web --take 2\n  colloid resolve web --from-file web.colloid",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: a.CompleteKeys,
		RunE: func(command *cobra.Command, arguments []string) error {
			if (flags.file != "") == command.Flags().Changed("take") {
				return exit.Errorf(exit.Usage, "specify either --take N or --from-file FILE")
			}
			return a.With(func(s *client.Session) error { return resolveConflict(a, s, arguments[0], flags) })
		},
	}

	command.Flags().StringVar(&flags.file, "from-file", "",
		"read the new value from a file, - for standard input")
	registerVariables(command, &flags.variables)
	registerAllowed(command, &flags.allowed)
	command.Flags().IntVar(&flags.take, "take", 0, "keep value `N`, as numbered by colloid status")
	command.Flags().StringVar(&flags.seen, "seen", "", "`DIGEST` of the values the choice is based on")
	return command
}

func resolveConflict(a *client.App, s *client.Session, name string, flags resolveFlags) error {
	key, err := s.FullKey(name)
	if err != nil {
		return err
	}

	entries, err := s.Get(key)
	if err != nil {
		return err
	}

	if flags.seen != "" && flags.seen != entries.Digest {
		if !client.InConflict(entries) {
			return exit.Errorf(exit.Conflict, "%s is no longer in conflict\n  See `%s`.",
				client.NameOf(key), cmdline.Format("colloid get %s", client.NameOf(key)))
		}
		adviseConflict(a, entries)
		return exit.Errorf(exit.Conflict, "%s has changed since it was shown (now %s)", client.NameOf(key), entries.Digest)
	}

	if !client.InConflict(entries) {
		return exit.Errorf(exit.Failed, "%s is not in conflict\n  Change it with `colloid apply`.", client.NameOf(key))
	}

	chosen, err := chooseValue(a, s, entries, flags)
	if err != nil {
		return err
	}

	_ = s.Reveal(entries) // only for showReplaced

	var changed *client.ChangedError
	err = s.Write(client.Change{Basis: entries, Value: chosen, IsOriginal: flags.file != ""})
	if errors.As(err, &changed) {
		adviseConflict(a, changed.Now)
		return exit.Errorf(exit.Conflict, "%s was modified concurrently\n  Review its values and choose again.", client.NameOf(key))
	}
	if err != nil {
		return s.Explain(key, err)
	}

	showReplaced(a, entries, string(chosen))
	reportWorkload(a, key, "resolved")
	return nil
}

// chooseValue returns the bytes to write, none for a deletion.
func chooseValue(a *client.App, s *client.Session, entries *client.Stored, flags resolveFlags) ([]byte, error) {
	if flags.file == "" {
		if flags.take < 1 || flags.take > len(entries.Entries) {
			adviseConflict(a, entries)
			return nil, exit.Errorf(exit.Usage, "--take %d: %s has values 1 to %d", flags.take, client.NameOf(entries.Key),
				len(entries.Entries))
		}

		v := entries.Entries[flags.take-1]
		if v.Deleted {
			return nil, nil
		}

		return v.Value, nil
	}

	all, _, err := loadFiles(a, fileFlags{files: []string{flags.file}, variables: flags.variables, allowed: flags.allowed})
	if err != nil {
		return nil, err
	}

	for _, d := range all {
		if d.Key == entries.Key {
			if err := d.digestEnvironment(s); err != nil {
				return nil, err
			}
			return d.Encoded, d.storeEnvironment(s)
		}
	}

	return nil, exit.Errorf(exit.Usage, "%s has no block for %s", strconv.Quote(flags.file), client.NameOf(entries.Key))
}

// showReplaced prints the discarded values so that the operator can recover them.
func showReplaced(a *client.App, entries *client.Stored, chosen string) {
	for _, v := range entries.Entries {
		if string(v.Value) == chosen || v.Deleted {
			continue
		}
		text, err := client.FormatValue(entries.Key, v)
		if err != nil {
			text = client.DescribeValue(entries.Key, v)
		}
		a.Talk("# replaced value, written by cell %s, sequence %d:\n%s", v.Actor, v.Sequence, client.Commented(text))
	}
}
