package cluster

import (
	"slices"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/internal/projects"
)

// ProjectsCommand returns `colloid ls`.
func ProjectsCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	var all, quiet bool
	command := &cobra.Command{
		Use:         "ls",
		Short:       "List the projects of the cluster",
		Example:     "  colloid ls --all",
		Args:        cobra.NoArgs,
		Annotations: client.Properties{Immediate: true}.Annotations(),
		RunE: func(*cobra.Command, []string) error {
			return a.With(func(s *client.Session) error {
				status, err := s.Status()
				if err != nil {
					return err
				}

				isHidden := func(p projects.Project) bool { return !all && p.State == projects.Stopped && p.Service == "" }
				list := slices.DeleteFunc(projects.List(status), isHidden)
				if format == client.FormatJSON {
					return a.PrintJSON(list)
				}
				if !quiet {
					return printProjects(a.Output, status, list)
				}

				for _, p := range list {
					a.Data("%s", p.Name)
				}
				return nil
			})
		},
	}

	format.Register(command, []projects.Project{})
	command.Flags().BoolVarP(&all, "all", "a", false, "also list stopped projects")
	command.Flags().BoolVarP(&quiet, "quiet", "q", false, "print only the names")
	command.MarkFlagsMutuallyExclusive("quiet", "output")
	return command
}
