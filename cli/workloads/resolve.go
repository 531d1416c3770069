package workloads

import (
	"bytes"
	"context"
	"slices"

	"github.com/spf13/cobra"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
)

type resolveFlags struct {
	file       string
	variables  []string
	allowed    []string
	take       int
	seen       string
	force, yes bool
}

// ResolveCommand returns `colloid resolve`.
func ResolveCommand(a *client.App) *cobra.Command {
	var flags resolveFlags
	command := &cobra.Command{
		Use:   "resolve KEY --take N | --from-file FILE",
		Short: "Choose between conflicting changes to a workload",
		Long: `If a workload is changed on two hosts at once, for example during a network partition, the cluster keeps both values
and waits for your choice. Use --take with a number from "colloid status" to keep one value, or --from-file to
supply a new value. The replaced settings are printed on standard error, without variables' values and commands.
To see those, run "colloid get" first.

The chosen value must pass the checks of "colloid apply" against each value that it replaces. With --from-file, the
change is also recorded as a release.

KEY is the name of the workload, or another key that status lists as a conflict. With --seen, the command fails if
the values have changed since status printed that digest.`,
		Example:           "  colloid resolve web --take 2\n  colloid resolve web --from-file web.colloid",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: a.CompleteKeys,
		RunE: func(command *cobra.Command, arguments []string) error {
			if (flags.file != "") == command.Flags().Changed("take") {
				return exit.Errorf(exit.Usage, "specify either --take N or --from-file FILE")
			}
			return a.With(func(s *client.Session) error { return resolveConflict(command.Context(), a, s, arguments[0], flags) })
		},
	}

	command.Flags().StringVar(&flags.file, "from-file", "",
		"read the new value from a file, - for standard input")
	registerVariables(command, &flags.variables)
	registerAllowed(command, &flags.allowed)
	a.RegisterAccept(command, accept.DropVolume, accept.NewVolume, accept.SameName)
	command.Flags().IntVar(&flags.take, "take", 0, "keep value `N`, as numbered by colloid status")
	command.Flags().StringVar(&flags.seen, "seen", "", "`DIGEST` of the values the choice is based on")
	command.Flags().BoolVar(&flags.force, "force", false, "resolve despite a changed volume mount or a suspicious VIP")
	command.Flags().BoolVarP(&flags.yes, "yes", "y", false, "do not ask before turning off a volume's failover")
	return command
}

func resolveConflict(ctx context.Context, a *client.App, s *client.Session, name string, flags resolveFlags) error {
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
		deploy.AdviseOnConflict(s, entries)
		return exit.Errorf(exit.Conflict, "%s has changed since it was shown (now %s)", client.NameOf(key), entries.Digest)
	}

	if !client.InConflict(entries) {
		return exit.Errorf(exit.Failed, "%s is not in conflict\n  To change it, deploy its file.", client.NameOf(key))
	}

	_ = s.Reveal(entries) // only for describeReplaced
	if flags.file != "" {
		return flags.resolveFromFile(ctx, s, entries)
	}

	if flags.take < 1 || flags.take > len(entries.Entries) {
		deploy.AdviseOnConflict(s, entries)
		return exit.Errorf(exit.Usage, "--take %d: %s has values 1 to %d", flags.take, client.NameOf(key), len(entries.Entries))
	}

	choice := plan.Edit{Key: key, Action: plan.Take, Value: flags.take - 1}
	goal := plan.Goal{Edits: []plan.Edit{choice}, Resolves: entries.Digest, Force: flags.force}
	replaced := describeReplaced(s, entries, entries.Entries[choice.Value].Value) // the commit removes their signatures
	if _, err := deploy.Commit(ctx, s, goal, deploy.Flags{Yes: flags.yes}); err != nil {
		return err
	}

	printAsComment(a, replaced)
	return nil
}

// resolveFromFile applies one workload of a file in place of its concurrent values.
func (f resolveFlags) resolveFromFile(ctx context.Context, s *client.Session, entries *client.Stored) error {
	name := client.NameOf(entries.Key)
	files := fileFlags{files: []string{f.file}, variables: f.variables, allowed: f.allowed}
	all, _, err := loadFiles(s.App, files)
	if err != nil {
		return err
	}

	all = slices.DeleteFunc(all, func(d draft) bool { return d.Name() != name })
	if len(all) == 0 {
		return exit.Errorf(exit.Usage, "%q has no block for %s", f.file, name)
	}

	goal, sources, err := files.complete(ctx, s, all)
	if err != nil {
		return err
	}
	goal.Resolves = entries.Digest
	goal.Force = f.force

	d := deploy.Deployment{Sources: sources, File: files.inRepository(), Summary: "resolve " + name}
	d.Yes = f.yes
	d.Wait.Timeout = fillTimeout
	d.Preview = func(c *deploy.Change) (mustAsk bool, err error) {
		printAsComment(s.App, describeReplaced(s, entries, c.Steps[0].Encoded)) // now, because the command can still fail after its write
		return false, nil
	}
	return d.Run(ctx, s, goal)
}

// describeReplaced lists the settings of the discarded values, so that the operator can make those changes again.
func describeReplaced(s *client.Session, entries *client.Stored, chosen []byte) (lines []string) {
	authors := s.Authors(nil, entries.Key, entries.Entries)
	for i, v := range entries.Entries {
		if bytes.Equal(v.Value, chosen) || v.Deleted {
			continue
		}

		lines = append(lines, "replaced value, written by "+authors[i]+":")
		if spec, err := client.FullSpec(v); err == nil {
			lines = append(lines, workload.Settings(spec)...)
		} else {
			lines = append(lines, client.DescribeValue(entries.Key, v))
		}
	}
	return lines
}

func printAsComment(a *client.App, lines []string) {
	for _, line := range lines {
		a.Talk("# %s", line)
	}
}
