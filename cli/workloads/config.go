package workloads

import (
	"os"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/exit"
)

// ConfigCommand returns `colloid config`.
func ConfigCommand(a *client.App) *cobra.Command {
	files := fileFlags{quiet: true}
	var format, target string
	var quiet bool
	command := &cobra.Command{
		Use:   "config [SERVICE...]",
		Short: "Print the merged Compose file, or check it",
		Long: `Prints the project as one Compose file, with all files merged and all variables replaced. The command needs no cluster.

With --quiet, the command prints no file, and checks that Colloid can deploy the project.`,
		Example:     "  colloid -f compose.yaml -f production.yaml config\n  colloid config --quiet",
		Args:        cobra.ArbitraryArgs,
		Annotations: client.Properties{Streams: true}.Annotations(),
		RunE: func(command *cobra.Command, services []string) error {
			if format != "yaml" && format != "json" {
				return exit.Errorf(exit.Usage, "--format is %.40q, expected yaml or json", format)
			}
			for _, list := range compose.Lists {
				if isSet, _ := command.Flags().GetBool(list); isSet {
					format = list
				}
			}

			files.compose.Services = services
			project, err := files.needProject(a)
			if err != nil {
				return err
			}
			if quiet {
				_, _, err := convertProject(a, files, project, nil, nil)
				return err
			}
			return printConfig(a, project, format, services, target)
		},
	}

	files.register(command)
	set := command.Flags()
	set.StringVar(&format, "format", "yaml", "yaml or json")
	set.StringVarP(&target, "output", "o", "", "write to this `FILE` instead of standard output")
	set.BoolVarP(&quiet, "quiet", "q", false, "only check the project")
	for _, list := range compose.Lists {
		set.Bool(list, false, "print only the names of the "+list)
	}
	command.MarkFlagsMutuallyExclusive(append([]string{"quiet", "format"}, compose.Lists...)...)
	return command
}

func printConfig(a *client.App, project *compose.Project, format string, services []string, target string) error {
	for _, warning := range project.Warnings {
		a.Talk("warning: %s", warning)
	}

	text, err := project.Render(format, services)
	switch {
	case err != nil:
		return exit.Errorf(exit.Usage, "%w", err)
	case target == string(client.FormatJSON):
		return exit.Errorf(exit.Usage, "-o names a file in this command\n  Use --format json.")
	case target != "":
		return os.WriteFile(target, text, 0o600) // it may contain passwords
	}

	_, err = a.Output.Write(text)
	return err
}
