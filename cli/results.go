package cli

import (
	"github.com/spf13/cobra"

	"colloid.net/cli/client"
)

// recordEffect adds the declared effect of a command that has succeeded, if it has one.
func recordEffect(a *client.App, command *cobra.Command, arguments []string) {
	effect := client.PropertiesOf(command).Effect
	isDryRun, _ := command.Flags().GetBool("dry-run") // false for a command without the flag
	if effect == nil || isDryRun {
		return
	}

	if effect.Name == "" {
		effect.Name = arguments[0]
	}
	a.Result.Add(effect.Kind, effect.Name, effect.Result)
}

// addResults gives -o json to the commands below parent that have no document of their own. They print a [client.Result].
func addResults(a *client.App, parent *cobra.Command) {
	for _, command := range parent.Commands() {
		addResults(a, command)

		isAction := command.RunE != nil && !command.HasSubCommands() && !command.Hidden
		hasFormat := command.Flags().Lookup("output") != nil
		if !isAction || hasFormat || client.PropertiesOf(command).Streams {
			continue
		}

		var format client.OutputFormat
		format.Register(command, client.Result{})

		run := command.RunE
		command.RunE = func(command *cobra.Command, arguments []string) error {
			if format == client.FormatJSON {
				a.WantResult()
			}
			if err := run(command, arguments); err != nil {
				return err
			}

			recordEffect(a, command, arguments)
			return nil
		}
	}
}
