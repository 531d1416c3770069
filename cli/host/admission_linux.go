package host

import (
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/host/launcher"
	"colloid.net/cli/output"
	"colloid.net/internal/timetext"
)

const (
	joinWindowDefault = 15 * time.Minute
	// environmentSharedToken carries the content of --join-token-file to meshd, which may be unable to read the file.
	environmentSharedToken = "COLLOID_SHARED_JOIN_TOKEN"
)

// addAdmission passes the shared token and the first join window to meshd. A host that has a token needs no window.
// Nor does one that is joining a cluster: while it waits for approval, a stranger could join it and add workloads.
func addAdmission(a *client.App, p *launcher.Program, joining bool) error {
	token, err := ReadTokenFile(a)
	if err != nil {
		return err
	}
	if token != "" {
		p.Environment = append(p.Environment, environmentSharedToken+"="+token)
	}

	window := joinWindowDefault
	if a.Cell.Window != "" {
		window, err = timetext.ParseDuration(a.Cell.Window)
		if err != nil {
			return exit.Errorf(exit.Usage, "--join-window %q: want a duration such as 15m, or 0 for none", a.Cell.Window)
		}
	} else if joining || token != "" {
		window = 0
	}

	if window > 0 {
		p.Arguments = append(p.Arguments, "--join-window", window.String())
	}

	return nil
}

// announceWindow warns the operator if a join window is open.
func announceWindow(a *client.App, s *client.Session) {
	if status, err := s.Status(); err == nil && status.Cell.JoinWindow != "" {
		a.Talk("colloid: joining is open to %s.\ncolloid: local users and LAN neighbours can join and read secrets "+
			"until then; `colloid cluster lock` closes the window", output.Printable(status.Cell.JoinWindow))
	}
}
