package cli

import (
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
)

func init() { cobra.AddTemplateFunc("flagUsages", client.FlagUsages) }

// helpTemplate begins the help of the program with its commands, and that of a command with its description.
const helpTemplate = `{{if not .HasParent}}{{.Short}}.

{{.UsageString}}
{{.Long}}
{{else}}{{or .Long .Short | trimTrailingWhitespaces}}

{{if or .Runnable .HasSubCommands}}{{.UsageString}}{{end}}{{end}}`

// formatHelp sets the layout of the help for all commands.
func formatHelp(root *cobra.Command) {
	root.SetHelpTemplate(helpTemplate)
	root.SetUsageTemplate(strings.ReplaceAll(root.UsageTemplate(), "Flags.FlagUsages", "Flags | flagUsages"))
}
