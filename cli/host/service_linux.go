package host

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"golang.org/x/sys/unix"

	"colloid.net/cli/client"
	"colloid.net/cli/client/paths"
	"colloid.net/cli/exit"
	"colloid.net/cli/host/launcher"
	"colloid.net/internal/cmdline"
	"colloid.net/ipc/launch"
)

// ServiceCommand is the ExecStart of colloid-meshd.service. It turns the configuration into meshd's arguments exactly
// as the launcher does, and then becomes meshd.
func ServiceCommand(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use: "service", Hidden: true, Args: cobra.NoArgs,
		Annotations: client.Properties{Scope: client.ScopeHost}.Annotations(),
		RunE: func(command *cobra.Command, _ []string) error {
			p, err := serviceProgram(a, command.Root().Flags())
			if err != nil {
				return exit.Errorf(exit.Misconfigured, "%w", err)
			}
			err = unix.Exec(p.Path, append([]string{p.Path}, p.Arguments...), append(os.Environ(), p.Environment...))
			return exit.Errorf(exit.Failed, "start %s: %w", p.Path, err)
		},
	}
}

// tokenName is the join token in the configuration directory, and the name of its systemd credential.
const tokenName = "join-token"

func serviceProgram(a *client.App, flags *pflag.FlagSet) (p launcher.Program, err error) {
	if err := loadConfig(a, flags); err != nil {
		return p, err
	}

	a.Cell.Window = cmp.Or(a.Cell.Window, "0")

	// Only root may read the token, so systemd passes a copy. The unit substitutes one byte if there is none.
	credential := filepath.Join(a.Variable("CREDENTIALS_DIRECTORY"), tokenName)
	standard := a.Cell.TokenFile == "" || a.Cell.TokenFile == filepath.Join(a.Cell.Config, tokenName)
	info, err := os.Stat(credential)
	hasCredential := err == nil && info.Size() > 1 && filepath.IsAbs(credential)
	if hasCredential && standard {
		a.Cell.TokenFile = credential
	}

	if _, err := os.Stat(a.Cell.TokenFile); !standard && errors.Is(err, os.ErrNotExist) {
		return p, errors.New("join-token-file " + a.Cell.TokenFile + " is missing, or outside the directories that meshd sees; move it to " +
			filepath.Join(a.Cell.Config, tokenName) + ", and remove that setting")
	}

	o := launcher.Options{Directory: paths.SystemDirectory, RunDirectory: paths.SystemRunDirectory}
	p, err = meshdProgram(a, o)
	if err != nil {
		return p, err
	}

	for _, h := range launcher.Helpers {
		if h.OnDemand && slices.Contains(a.Cell.Disabled, h.Name) && !masked(h.Name) {
			return p, errors.New("meshd does not start " + h.Name + "; disable it with `" +
				cmdline.Format("systemctl mask colloid-%s.service", h.Name) + "`")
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

	p.Arguments = append(p.Arguments, "--helper-sockets", paths.SystemHelperSockets)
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
