package cli

import (
	"slices"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
)

// streamingCommands have no -o json. They pass on bytes that have a format of their own, or run until they are stopped.
var streamingCommands = []string{
	"colloid connect", "colloid console", "colloid convert", "colloid cp", "colloid exec", "colloid logs", "colloid port-forward",
	"colloid run", "colloid cells profile", "colloid cluster audit export", "colloid cluster export", "colloid cluster metrics",
	"colloid network ingress ca", "colloid trust export", "colloid volumes export",
}

// addResults gives -o json to the commands below parent that have no document of their own. They print a [client.Result].
func addResults(a *client.App, parent *cobra.Command) {
	for _, command := range parent.Commands() {
		addResults(a, command)

		isAction := command.RunE != nil && !command.HasSubCommands() && !command.Hidden
		hasFormat := command.Flags().Lookup("output") != nil
		if !isAction || hasFormat || slices.Contains(streamingCommands, command.CommandPath()) {
			continue
		}

		var format client.OutputFormat
		format.Register(command, client.Result{})

		run := command.RunE
		command.RunE = func(command *cobra.Command, arguments []string) error {
			if format == client.FormatJSON {
				a.WantResult()
			}
			return run(command, arguments)
		}
	}
}
