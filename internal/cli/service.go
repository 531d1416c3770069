package cli

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"colloid.net/internal/launcher"
	"colloid.net/ipc/launch"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"golang.org/x/sys/unix"
)

// serviceCommand is the ExecStart of colloid-meshd.service. It turns the configuration into meshd's arguments exactly
// as the launcher does, and then becomes meshd.
func serviceCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "service", Hidden: true, Args: cobra.NoArgs,
		RunE: func(command *cobra.Command, _ []string) error {
			p, err := serviceProgram(a, command.Root().Flags())
			if err != nil {
				return fail(ExitConfiguration, "%w", err)
			}
			err = unix.Exec(p.Path, append([]string{p.Path}, p.Arguments...), append(os.Environ(), p.Environment...))
			return fail(ExitError, "start %s: %w", p.Path, err)
		},
	}
}

// tokenName is the join token in the configuration directory, and the name of its systemd credential.
const tokenName = "join-token"

func serviceProgram(a *app, flags *pflag.FlagSet) (p launcher.Program, err error) {
	if err := loadConfig(a, flags); err != nil {
		return p, err
	}
	a.run.window = cmp.Or(a.run.window, "0")
	// Only root may read the token, so systemd passes a copy. The unit substitutes one byte if there is none.
	credential := filepath.Join(a.Variable("CREDENTIALS_DIRECTORY"), tokenName)
	standard := a.run.tokenFile == "" || a.run.tokenFile == filepath.Join(a.run.config, tokenName)
	if info, err := os.Stat(credential); err == nil && info.Size() > 1 && standard && filepath.IsAbs(credential) {
		a.run.tokenFile = credential
	}
	o := launcher.Options{Directory: launcher.SystemDirectory, RunDirectory: launcher.SystemRunDirectory}
	if p, err = meshdProgram(a, o); err != nil {
		return p, err
	}
	for _, h := range launcher.Helpers {
		if h.OnDemand && slices.Contains(a.run.disabled, h.Name) && !masked(h.Name) {
			return p, errors.New("meshd does not start " + h.Name + "; disable it with `systemctl mask colloid-" + h.Name + ".service`")
		}
	}
	if err := launcher.RestrictClients(&p); err != nil {
		return p, err
	}
	helpers, err := enabledHelpers(a)
	var names []string
	for _, h := range helpers {
		if !h.OnDemand && !masked(h.Name) {
			names = append(names, h.Name)
		}
	}
	p.Arguments = append(p.Arguments, "--helper-sockets", launcher.SystemHelperSockets)
	p.Environment = append(p.Environment, launch.HelpersVariable+"="+strings.Join(names, ","))
	return p, err
}

// masked reports whether the operator has masked one of a helper's units.
func masked(name string) bool {
	for _, root := range []string{"/etc", "/run"} {
		for _, kind := range []string{".service", ".socket"} {
			if target, _ := os.Readlink(root + "/systemd/system/colloid-" + name + kind); target == os.DevNull {
				return true
			}
		}
	}
	return false
}

// serviceInstalled reports whether systemd manages the system cell on this host.
func serviceInstalled() bool {
	return unix.Access(launcher.SystemHelperSockets, unix.F_OK) == nil && unix.Access("/run/systemd/system", unix.F_OK) == nil
}
