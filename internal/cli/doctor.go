package cli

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

	"colloid.net/internal/doctor"
	"colloid.net/internal/launcher"
	"colloid.net/internal/policyfile"
	"colloid.net/internal/trustfile"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"golang.org/x/sys/unix"
)

func policyCommand(a *app) *cobra.Command {
	var name string
	check := &cobra.Command{
		Use:   "check [FILE...]",
		Short: "Validate host policy files",
		Long: `Checks the syntax, ownership and permissions of policy files with the helper's own parser. Without FILE, checks the
installed policies. The start of the file name selects the helper, as in runnerd.policy.new.`,
		Example: "  colloid policy check\n  colloid policy check --helper runnerd draft",
		RunE: func(command *cobra.Command, files []string) error {
			if len(files) == 0 {
				if _, err := os.Stat(a.run.config); err != nil && command.Flags().Changed("config-dir") {
					return fail(ExitUsage, "--config-dir: %w", err)
				}
				files = installedPolicies(a)
			}
			if len(files) == 0 {
				a.data("no policy files in %s", a.run.config)
			}
			invalid := 0
			for _, file := range files {
				if err := checkPolicy(command.Context(), a, name, file); err != nil {
					invalid++
					for line := range strings.SplitSeq(err.Error(), "\n") {
						a.talk("%s", printable(line))
					}
				} else {
					a.data("%s: ok", file)
				}
			}
			if invalid > 0 {
				return fail(ExitUsage, "%d of %d policy files are invalid", invalid, len(files))
			}
			return nil
		},
	}
	check.Flags().StringVar(&name, "helper", "", "helper that the files are for (default: from the file name)")
	check.Flags().StringVar(&a.run.config, "config-dir", launcher.SystemConfigDirectory, "directory of the installed policies")
	command := &cobra.Command{Use: "policy", Short: "Work with host policy files", Example: "  colloid policy check"}
	command.AddCommand(check)
	return command
}

func installedPolicies(a *app) []string {
	files, _ := filepath.Glob(filepath.Join(a.run.config, "*.policy"))
	return files
}

func checkPolicy(ctx context.Context, a *app, name, file string) error {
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

func doctorCommand(a *app) *cobra.Command {
	var format outputFormat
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
			if format == formatJSON {
				if err := a.printJSON(findings); err != nil {
					return err
				}
			} else {
				doctor.Print(a.Output, findings)
			}
			if slices.ContainsFunc(findings, func(f doctor.Finding) bool { return f.Level == doctor.Fail }) {
				return fail(ExitNeedsHuman, "some checks failed")
			}
			return nil
		},
	}
	command.Flags().StringVar(&a.run.config, "config-dir", launcher.SystemConfigDirectory, "configuration directory")
	format.register(command)
	return command
}

func diagnose(ctx context.Context, a *app, flags *pflag.FlagSet) []doctor.Finding {
	_, err := serviceProgram(a, flags)
	managed := serviceInstalled() && a.run.config == launcher.SystemConfigDirectory
	if managed {
		err = errors.Join(err, doctor.Readable(launcher.DefaultUser, filepath.Join(a.run.config, configName)))
		if a.run.tokenFile != filepath.Join(a.run.config, tokenName) { // systemd reads that one
			err = errors.Join(err, doctor.Readable(launcher.DefaultUser, a.run.tokenFile))
		}
	}
	findings := []doctor.Finding{doctor.Result("config", "valid", err, "correct "+filepath.Join(a.run.config, configName))}
	for _, file := range installedPolicies(a) {
		findings = append(findings, doctor.Result("policy", file, checkPolicy(ctx, a, "", file),
			"correct "+file+"; until then the helper admits nothing new"))
	}
	if managed {
		findings = append(findings, doctor.Units()...)
	}
	host := doctor.Host{Files: os.DirFS("/"), Port: PortDefault, Directory: launcher.DefaultDirectory(a.Root, a.Variable)}
	if bind, err := parseEndpoint("bind", a.run.bind); err == nil {
		host.Address, host.Port = bind.Addr(), bind.Port()
	}
	if s, err := a.dial(); err == nil {
		defer s.close()
		if status, err := s.status(false); err == nil {
			host.Running, host.Directory = true, status.Cell.StateDirectory
			for _, alarm := range status.Alarms {
				if alarm.Severity == "critical" {
					findings = append(findings, doctor.Result("cell", "", errors.New(printable(alarm.Text)),
						cmp.Or(printable(alarm.Hint), "see `colloid status`")))
				}
			}
		}
	}
	return append(findings, host.Check()...)
}
