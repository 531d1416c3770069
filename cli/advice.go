package cli

import (
	"cmp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
)

// flagsFor returns those flags of the running command that an advised one needs, in order to act on the same things.
func flagsFor(a *client.App, running *cobra.Command, advice []string) []string {
	advised, rest := running.Root(), advice
	for len(rest) > 0 {
		at := slices.IndexFunc(advised.Commands(), func(c *cobra.Command) bool { return c.Name() == rest[0] })
		if at < 0 {
			break
		}
		advised, rest = advised.Commands()[at], rest[1:]
	}

	names := func(flags string) bool {
		return slices.ContainsFunc(rest, func(word string) bool { return isListed(flags, word) })
	}
	isOnCluster := client.PropertiesOf(advised).Scope == client.ScopeCluster && !isListed("context help init", advice[0])

	var flags []string
	if isOnCluster && !names("--context --ssh --socket") {
		flags = setFlags(running, "--context", "--ssh")
	}

	// Advice names a workload in full, and then needs no project.
	namesWorkload := slices.ContainsFunc(rest, func(word string) bool { return word[0] != '-' && word != strings.ToUpper(word) })
	namesProject := names("-p PROJECT") || (names("-f") && advice[0] != "logs")
	isOnProject := isListed("apply up run pull build config convert", advice[0]) ||
		(isListed("down ps logs exec restart stop start scale kill cp rollback releases", advice[0]) && !namesWorkload)

	files, _ := running.Flags().GetStringArray("file")
	isCompose := len(files) == 0 || compose.IsFile(files[0]) || meansCompose(running)
	takesFiles := isCompose || isListed("apply run", advice[0])
	lacksProject := isOnProject && !namesProject
	if lacksProject && takesFiles && running.Flags().Lookup("project-name") != nil {
		flags = append(flags, setFlags(running, "-f", "-p", "--project-directory", "--profile", "--env-file")...)

		// The variable may have been set only for the running command.
		if name := a.Variable("COMPOSE_PROJECT_NAME"); name != "" && isCompose && !running.Flags().Changed("project-name") {
			flags = append(flags, "-p", name)
		}
	}
	return flags
}

// setFlags returns the words that repeat some flags of a command, as far as the operator has set those.
func setFlags(command *cobra.Command, names ...string) (words []string) {
	for _, name := range names {
		flag := command.Flags().Lookup(strings.TrimPrefix(cmp.Or(leadingShorthands[name], name), "--"))
		if flag == nil || !flag.Changed {
			continue
		}

		values := []string{flag.Value.String()}
		if list, isList := flag.Value.(pflag.SliceValue); isList {
			values = list.GetSlice()
		}
		for _, value := range values {
			words = append(words, name, value)
		}
	}
	return words
}
