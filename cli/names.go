package cli

import (
	"fmt"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// noSubcommand is the argument check of a command that has subcommands and takes no arguments itself.
func noSubcommand(command *cobra.Command, arguments []string) error {
	if len(arguments) == 0 {
		return nil
	}
	command.SuggestionsMinimumDistance = min(2, len(arguments[0])/2)
	return fmt.Errorf("unknown command %q for %q%s", arguments[0], command.CommandPath(),
		client.DidYouMean(command.SuggestionsFor(arguments[0])))
}

// flagError explains a flag that did not parse. In "colloid aply -f FILE", the cause is the command's name.
func flagError(command *cobra.Command, err error) error {
	if unknown := noSubcommand(command, command.Flags().Args()); unknown != nil && command.HasSubCommands() {
		return unknown
	}

	var names []string
	typed, unknown := strings.CutPrefix(err.Error(), "unknown flag: ")
	if unknown {
		command.Flags().VisitAll(func(f *pflag.Flag) { names = append(names, "--"+f.Name) })
	}

	return exit.Errorf(exit.Usage, "%w%s; see %s --help", err, client.Suggest(typed, names), command.CommandPath())
}
