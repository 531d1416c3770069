package host

import (
	"os"
	"path/filepath"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/client/paths"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"github.com/spf13/cobra"
)

// PolicyCommand returns `colloid check`.
func PolicyCommand(a *client.App) *cobra.Command {
	var name string
	check := &cobra.Command{
		Use:   "check [FILE...]",
		Short: "Validate host policy files",
		Long: `Checks the syntax, ownership and permissions of policy files with the helper's own parser. Without FILE, checks the
installed policies. The start of the file name selects the helper, as in runnerd.policy.new.`,
		Example:     "  colloid cluster policy check\n  colloid cluster policy check --helper runnerd draft",
		Annotations: client.Properties{Scope: client.ScopeHost}.Annotations(),
		RunE: func(command *cobra.Command, files []string) error {
			if len(files) == 0 {
				if _, err := os.Stat(a.Cell.Config); err != nil && command.Flags().Changed("config-dir") {
					return exit.Errorf(exit.Usage, "--config-dir: %w", err)
				}
				files = installedPolicies(a)
			}

			if len(files) == 0 {
				a.Data("no policy files in %s", a.Cell.Config)
			}

			invalid := 0
			for _, file := range files {
				if err := checkPolicy(command.Context(), a, name, file); err != nil {
					invalid++
					for line := range strings.Lines(err.Error()) {
						a.Talk("%s", output.Printable(strings.TrimSuffix(line, "\n")))
					}
				} else {
					a.Data("%s: ok", file)
				}
			}

			if invalid > 0 && len(files) == 1 { // the lines above have said it all
				return exit.Silent(exit.Usage)
			}
			if invalid > 0 {
				return exit.Errorf(exit.Usage, "%d of %d policy files are invalid", invalid, len(files))
			}

			return nil
		},
	}

	check.Flags().StringVar(&name, "helper", "", "helper that the files are for (default: from the file name)")
	check.Flags().StringVar(&a.Cell.Config, "config-dir", paths.SystemConfigDirectory, "directory of the installed policies")
	command := &cobra.Command{Use: "policy", Short: "Work with host policy files", Example: "  colloid cluster policy check"}
	command.AddCommand(check)
	return command
}

func installedPolicies(a *client.App) []string {
	files, _ := filepath.Glob(filepath.Join(a.Cell.Config, "*.policy"))
	return files
}

// DoctorCommand returns `colloid doctor`.
func DoctorCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := &cobra.Command{
		Use:   "doctor",
		Short: "Check that this host can run Colloid",
		Long: `Checks kernel features, cgroups, the firewall, the MTU, the mesh port, disk space, the configuration and the policy
files, and prints a fix for each finding. It changes nothing and works while Colloid is stopped. Run it as root to include
the firewall. The exit status is 3 if a check fails; warnings do not affect it.`,
		Example:     "  sudo colloid doctor",
		Args:        cobra.NoArgs,
		Annotations: client.Properties{Scope: client.ScopeHost}.Annotations(),
		RunE: func(command *cobra.Command, _ []string) error {
			return runDoctor(command.Context(), a, command.Root().Flags(), format)
		},
	}

	command.Flags().StringVar(&a.Cell.Config, "config-dir", paths.SystemConfigDirectory, "configuration directory")
	format.Register(command, doctorDocument)
	return command
}
