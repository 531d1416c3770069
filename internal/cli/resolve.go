package cli

import (
	"errors"
	"strconv"

	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

type resolveFlags struct {
	file      string
	variables []string
	take      int
	seen      string
}

func resolveCommand(a *app) *cobra.Command {
	var flags resolveFlags
	command := &cobra.Command{
		Use:   "resolve KEY --take N | --from-file FILE",
		Short: "Resolve a conflict by choosing a value",
		Long: `Replaces the concurrent values of a key with one of them (--take, numbered as in "colloid status") or with the
key's block in a file (--from-file). With --seen, the command fails if the values have changed since status printed
that digest. Replaced values are printed in full on standard error.`,
		Example:           "  colloid resolve web --take 2\n  colloid resolve web --from-file web.colloid",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: a.completeKeys,
		RunE: func(command *cobra.Command, arguments []string) error {
			if (flags.file != "") == command.Flags().Changed("take") {
				return fail(ExitUsage, "specify either --take N or --from-file FILE")
			}
			return a.with(func(s *session) error { return resolveConflict(a, s, arguments[0], flags) })
		},
	}
	command.Flags().StringVar(&flags.file, "from-file", "",
		"read the new value from a file, - for standard input")
	registerVariables(command, &flags.variables)
	command.Flags().IntVar(&flags.take, "take", 0, "keep value `N`, as numbered by colloid status")
	command.Flags().StringVar(&flags.seen, "seen", "", "`DIGEST` of the values the choice is based on")
	return command
}

func resolveConflict(a *app, s *session, name string, flags resolveFlags) error {
	key, err := s.fullKey(name)
	if err != nil {
		return err
	}
	entries, err := s.get(key)
	if err != nil {
		return err
	}
	if flags.seen != "" && flags.seen != entries.Digest {
		if !inConflict(entries) {
			return fail(ExitConflict, "%s is no longer in conflict: see colloid get %s", key, key)
		}
		adviseConflict(a, entries)
		return fail(ExitConflict, "%s has changed since it was shown (now %s)", key, entries.Digest)
	}
	if !inConflict(entries) {
		return fail(ExitError, "%s is not in conflict: change it with colloid apply", key)
	}
	chosen, err := chooseValue(a, s, entries, flags)
	if err != nil {
		return err
	}
	expect, err := expectation(entries)
	if err != nil {
		return err
	}
	request := api.WriteRequest{Expect: expect, Key: key, Value: chosen}
	code := api.CodeResolve
	if len(chosen) == 0 { // a deletion was chosen
		code = api.CodeDelete
	}
	var changed *api.ConflictError
	err = s.write(code, request)
	if errors.As(err, &changed) {
		adviseConflict(a, &changed.Entries)
		return fail(ExitConflict, "%s was modified concurrently: review its values and choose again", key)
	}
	if err != nil {
		return s.explain(key, err)
	}
	showReplaced(a, entries, string(chosen))
	a.data("%s resolved", key)
	return nil
}

// chooseValue returns the bytes to write, none for a deletion.
func chooseValue(a *app, s *session, entries *api.Entries, flags resolveFlags) ([]byte, error) {
	if flags.file == "" {
		if flags.take < 1 || flags.take > len(entries.Entries) {
			adviseConflict(a, entries)
			return nil, fail(ExitUsage, "--take %d: %s has values 1 to %d", flags.take, entries.Key,
				len(entries.Entries))
		}
		v := entries.Entries[flags.take-1]
		if v.Deleted {
			return nil, nil
		}
		return v.Value, nil
	}
	all, _, err := loadFiles(a, fileFlags{files: []string{flags.file}, variables: flags.variables})
	if err != nil {
		return nil, err
	}
	for _, d := range all {
		if d.key == entries.Key {
			if err := s.seal(&d, true); err != nil {
				return nil, err
			}
			return d.encoded, nil
		}
	}
	return nil, fail(ExitUsage, "%s has no block for %s", strconv.Quote(flags.file), entries.Key)
}

// showReplaced prints the discarded values so that the operator can recover them.
func showReplaced(a *app, entries *api.Entries, chosen string) {
	for _, v := range entries.Entries {
		if string(v.Value) == chosen || v.Deleted {
			continue
		}
		text, err := formatValue(entries.Key, v)
		if err != nil {
			text = describeValue(entries.Key, v)
		}
		a.talk("# replaced value, written by cell %s, sequence %d:\n%s", v.Actor, v.Sequence, commented(text))
	}
}
