package cli

import (
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"colloid.net/cli/client"
)

// CheckArguments parses and validates a command line without running it. Tests use it to check the commands shown in
// the documentation.
func CheckArguments(arguments []string) error {
	a := &client.App{Variable: func(string) string { return "" }}
	root := rootCommand(a)
	root.InitDefaultHelpCmd()
	root.InitDefaultCompletionCmd()

	command, rest, err := root.Find(spellOutGrace(root, spellOutLeadingFlags(arguments), a.Dialect))
	if err != nil {
		return err
	}

	command.InitDefaultHelpFlag()
	command.InitDefaultVersionFlag()
	if err := command.ParseFlags(rest); err != nil {
		return err
	}
	if err := command.ValidateRequiredFlags(); err != nil {
		return err
	}
	if err := command.ValidateFlagGroups(); err != nil {
		return err
	}

	if command.Args == nil {
		return cobra.ArbitraryArgs(command, command.Flags().Args())
	}

	return command.ValidateArgs(command.Flags().Args())
}

// Usage returns the help text of a command such as "image pull", and whether the command exists. The empty name selects
// the root command. The text includes hidden flags.
func Usage(name string) (text string, known bool) {
	a := &client.App{Variable: func(string) string { return "" }}
	command := rootCommand(a)
	command.InitDefaultHelpCmd()
	command.InitDefaultCompletionCmd()
	if name != "" {
		found, rest, err := command.Find(strings.Fields(name))
		if err != nil || found == command || len(rest) > 0 {
			return "", false
		}
		command = found
	}

	command.InitDefaultHelpFlag()
	command.Flags().VisitAll(func(flag *pflag.Flag) { flag.Hidden = false })
	text = command.UsageString()
	if name != "" {
		for _, sub := range command.Commands() { // as in "releases status NAME --wait"
			text += sub.UsageString()
		}
	}

	return text, true
}

// Commands returns the command tree, for generating documentation.
func Commands() *cobra.Command {
	return rootCommand(&client.App{Variable: func(string) string { return "" }})
}
