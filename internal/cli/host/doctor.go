package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"colloid.net/internal/cli/client"
	"colloid.net/internal/cli/exit"
	"colloid.net/internal/cli/output"
	"colloid.net/internal/doctor"
	"colloid.net/internal/launcher"
	"colloid.net/internal/policyfile"
	"colloid.net/internal/trustfile"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"golang.org/x/sys/unix"
)

// PolicyCommand returns `colloid check`.
func PolicyCommand(a *client.App) *cobra.Command {
	var name string
	check := &cobra.Command{
		Use:   "check [FILE...]",
		Short: "Validate host policy files",
		Long: `Checks the syntax, ownership and permissions of policy files with the helper's own parser. Without FILE, checks the
installed policies. The start of the file name selects the helper, as in runnerd.policy.new.`,
		Example: "  colloid policy check\n  colloid policy check --helper runnerd draft",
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
					for line := range strings.SplitSeq(err.Error(), "\n") {
						a.Talk("%s", output.Printable(line))
					}
				} else {
					a.Data("%s: ok", file)
				}
			}
			if invalid > 0 {
				return exit.Errorf(exit.Usage, "%d of %d policy files are invalid", invalid, len(files))
			}
			return nil
		},
	}
	check.Flags().StringVar(&name, "helper", "", "helper that the files are for (default: from the file name)")
	check.Flags().StringVar(&a.Cell.Config, "config-dir", launcher.SystemConfigDirectory, "directory of the installed policies")
	command := &cobra.Command{Use: "policy", Short: "Work with host policy files", Example: "  colloid policy check"}
	command.AddCommand(check)
	return command
}

func installedPolicies(a *client.App) []string {
	files, _ := filepath.Glob(filepath.Join(a.Cell.Config, "*.policy"))
	return files
}

func checkPolicy(ctx context.Context, a *client.App, name, file string) error {
	if name == "" {
		name, _, _ = strings.Cut(filepath.Base(file), ".")
	}
	if name+".policy" == trustfile.PolicyName {
		text, err := policyfile.Read(file, nil)
		if err == nil {
			_, err = trustfile.Parse(file, text)
		}
		return err
	}
	if !launcher.IsHelper(name) {
		return fmt.Errorf("%s: no helper is called %q; rename the file or use --helper", file, name)
	}
	binary, err := launcher.FindBinary(name, a.Variable)
	if err != nil {
		return err
	}
	if file, err = filepath.Abs(file); err != nil {
		return err
	}
	for _, h := range launcher.Helpers {
		installed := file == h.PolicyPath(launcher.SystemConfigDirectory)
		if installed && !slices.Contains(h.Capabilities, unix.CAP_DAC_OVERRIDE) {
			if err := doctor.Readable(h.User, file); err != nil {
				return err
			}
		}
	}
	output, err := exec.CommandContext(ctx, binary, "--check-policy", "--policy", file).CombinedOutput()
	if err != nil && len(output) > 0 {
		return errors.New(strings.TrimSpace(string(output)))
	}
	return err
}

// DoctorCommand returns `colloid doctor`.
func DoctorCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := &cobra.Command{
		Use:   "doctor",
		Short: "Check that this host can run a cell",
		Long: `Checks kernel features, cgroups, the firewall, the MTU, the mesh port, disk space, the configuration and the policy
files, and prints a fix for each finding. It changes nothing and needs no running cell. Run it as root to include
the firewall. The exit status is 3 if a check fails; warnings do not affect it.`,
		Example: "  sudo colloid doctor",
		Args:    cobra.NoArgs,
		RunE: func(command *cobra.Command, _ []string) error {
			findings := diagnose(command.Context(), a, command.Root().Flags())
			if format == client.FormatJSON {
				if err := a.PrintJSON(findings); err != nil {
					return err
				}
			} else {
				doctor.Print(a.Output, findings)
			}
			if slices.ContainsFunc(findings, func(f doctor.Finding) bool { return f.Level == doctor.Fail }) {
				return exit.Errorf(exit.NeedsOperator, "some checks failed")
			}
			return nil
		},
	}
	command.Flags().StringVar(&a.Cell.Config, "config-dir", launcher.SystemConfigDirectory, "configuration directory")
	format.Register(command)
	return command
}

func diagnose(ctx context.Context, a *client.App, flags *pflag.FlagSet) []doctor.Finding {
	_, err := serviceProgram(a, flags)
	managed := client.ServiceInstalled() && a.Cell.Config == launcher.SystemConfigDirectory
	if managed {
		err = errors.Join(err, doctor.Readable(launcher.DefaultUser, filepath.Join(a.Cell.Config, configName)))
		if a.Cell.TokenFile != filepath.Join(a.Cell.Config, tokenName) { // systemd reads that one
			err = errors.Join(err, doctor.Readable(launcher.DefaultUser, a.Cell.TokenFile))
		}
	}
	findings := []doctor.Finding{doctor.Result("config", "valid", err, "correct "+filepath.Join(a.Cell.Config, configName))}
	for _, file := range installedPolicies(a) {
		findings = append(findings, doctor.Result("policy", file, checkPolicy(ctx, a, "", file),
			"correct "+file+"; until then the helper admits nothing new"))
	}
	if managed {
		findings = append(findings, doctor.Units()...)
	}
	host := doctor.Host{Files: os.DirFS("/"), Port: PortDefault, Directory: launcher.DefaultDirectory(a.Root, a.Variable)}
	host.MountPolicy, _ = filepath.Abs(filepath.Join(a.Cell.Config, "mountd.policy")) // fails only without a working directory
	if bind, err := ParseEndpoint("bind", a.Cell.Bind); err == nil {
		host.Address, host.Port = bind.Addr(), bind.Port()
	}
	if s, err := a.Dial(); err == nil {
		defer s.Close()
		if status, err := s.Status(false); err == nil {
			host.Running, host.Directory = true, status.Cell.StateDirectory
			for _, alarm := range status.Alarms {
				if alarm.Severity == "critical" {
					findings = append(findings, doctor.Result("cell", "", errors.New(output.Printable(alarm.Text)),
						cmp.Or(output.Printable(alarm.Hint), "see `colloid status`")))
				}
			}
		}
	}
	return append(findings, host.Check()...)
}
