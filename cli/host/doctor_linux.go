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

	"colloid.net/cli/client"
	"colloid.net/cli/client/paths"
	"colloid.net/cli/exit"
	"colloid.net/cli/host/doctor"
	"colloid.net/cli/host/launcher"
	"colloid.net/cli/output"
	"colloid.net/internal/hostaccess"
	"colloid.net/internal/policyfile"
	"colloid.net/internal/trust/trustfile"
	"colloid.net/ipc/api"
	"github.com/spf13/pflag"
	"golang.org/x/sys/unix"
)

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
	file, err = filepath.Abs(file)
	if err != nil {
		return err
	}

	for _, h := range launcher.Helpers {
		installed := file == h.PolicyPath(paths.SystemConfigDirectory)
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

// doctorDocument has the type of `colloid doctor -o json`.
var doctorDocument []doctor.Finding

// runDoctor prints the findings about this host. flags are the daemon flags.
func runDoctor(ctx context.Context, a *client.App, flags *pflag.FlagSet, format client.OutputFormat) error {
	findings := diagnose(ctx, a, flags)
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
}

func diagnose(ctx context.Context, a *client.App, flags *pflag.FlagSet) []doctor.Finding {
	_, err := serviceProgram(a, flags)
	managed := client.ServiceInstalled() && a.Cell.Config == paths.SystemConfigDirectory
	if managed {
		err = errors.Join(err, doctor.Readable(launcher.DefaultUser, filepath.Join(a.Cell.Config, configName)))
		if a.Cell.TokenFile != filepath.Join(a.Cell.Config, tokenName) { // systemd reads that one
			err = errors.Join(err, doctor.Readable(launcher.DefaultUser, a.Cell.TokenFile))
		}
	}

	findings := []doctor.Finding{doctor.Result("config", "valid", err, "correct "+filepath.Join(a.Cell.Config, configName))}
	for _, file := range installedPolicies(a) {
		if errors.Is(unix.Access(file, unix.R_OK), unix.EACCES) { // some policies hold passwords
			findings = append(findings, doctor.Finding{Check: "policy", Level: doctor.Warn, Text: "cannot read " + file, Fix: "run as root"})
			continue
		}
		findings = append(findings, doctor.Result("policy", file, checkPolicy(ctx, a, "", file),
			"correct "+file+"; until then the helper admits nothing new"))
	}

	if managed {
		findings = append(findings, doctor.Units()...)
		for _, h := range launcher.Helpers {
			findings = append(findings, doctor.Capabilities(h.Name, h.Capabilities, h.User != "")...)
		}
	}

	host := doctor.Host{Files: os.DirFS("/"), Port: PortDefault, Directory: paths.DefaultDirectory(a.Root, a.Variable)}
	host.MountPolicy, _ = filepath.Abs(filepath.Join(a.Cell.Config, "mountd.policy")) // fails only without a working directory
	host.Mounts, _ = hostaccess.LocalMounts()                                         // without them, encryption is unknown
	if bind, err := ParseEndpoint("bind", a.Cell.Bind); err == nil {
		host.Address, host.Port = bind.Addr(), bind.Port()
	}

	if s, err := a.Dial(); err == nil {
		defer s.Close()

		if status, err := s.Status(); err == nil {
			host.Running, host.Directory = true, strings.TrimSuffix(status.Cell.StateDirectory, "/meshd")
			for _, alarm := range status.Alarms {
				if alarm.Severity == api.Critical && alarm.Reporter == "" {
					findings = append(findings, doctor.Result("cell", "", errors.New(output.Printable(alarm.Text)),
						cmp.Or(output.Printable(alarm.Hint), "see `colloid status`")))
				}
			}
		}
	}

	return append(findings, host.Check()...)
}
