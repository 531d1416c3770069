package move

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/client/paths"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/docker/units"
	"colloid.net/cli/exit"
	"colloid.net/internal/cmdline"
)

// checkUnits finds the units of systemd that run Compose in the project, and refuses those that would work against the move.
func (m *Move) checkUnits(ctx context.Context, _ *client.Session, p *proposal) (refusals []accept.Refusal, _ error) {
	if m.app.Variable(paths.EnvironmentDirectory) != "" { // no unit reaches that cell
		return nil, nil
	}

	// No account may keep a project from moving by not answering. The stop still notices a container that starts again.
	all, err := units.Find(ctx, m.app.AsRoot(), func(err error) {
		m.app.TalkOnce("warning: %v\n  If one of them runs Compose in this project, disable it before the move.", err)
	})
	if err != nil {
		return nil, exit.Wrap("ask systemd for its units", err)
	}

	links := movedlist.PlanLinks(m.app.Variable)
	isLinked := m.LinkDocker || links.AreInstalled()
	for _, u := range all {
		u = u.In(m.Project.Spelling, m.Project.Model().WorkingDir)
		if len(u.Calls) == 0 {
			continue
		}

		p.units = append(p.units, describeUnit(u))
		refusals = append(refusals, refusalsOf(foregroundObstacles(u)...)...)
		if !isLinked || !u.IsInUse() {
			continue
		}

		for _, c := range u.Calls {
			if obstacle := cmp.Or(bypassObstacle(u, c, links), m.commandObstacle(ctx, u, c)); obstacle != "" {
				refusals = with(refusals, accept.Because(errors.New(obstacle)))
			}
		}
	}
	return refusals, nil
}

// describeUnits returns the lines of the plan about the units that checkUnits has found.
func (set *Set) describeUnits() []string {
	lines := set.lines(func(_ *Move, p proposal) []string { return p.units })
	switch {
	case len(lines) == 0:
		return nil
	case set.first().LinkDocker || movedlist.PlanLinks(set.app.Variable).AreInstalled():
		return append(lines, "When this host or Docker stops or starts, these units leave their projects running.",
			"`systemctl stop` of such a unit stops its project on all hosts.")
	}
	return append(lines, "Unless docker is linked to Colloid, these units fail after the move.")
}

func describeUnit(u units.Unit) string {
	var commands []string
	for _, c := range u.Calls {
		commands = with(commands, c.Command)
	}
	return nameOf(u) + ": " + strings.Join(commands, ", ")
}

func nameOf(u units.Unit) string {
	if u.Account == "" {
		return u.Name
	}
	return u.Name + " of " + u.Account
}

// systemctl quotes a command for the manager of a unit.
func systemctl(u units.Unit, words ...string) string {
	if u.Account == "" {
		return "`" + cmdline.Format("systemctl %s", words) + "`"
	}
	return "`" + cmdline.Format("systemctl --user %s", words) + "` as " + u.Account
}

// foregroundObstacles refuses a unit that ends when the move stops Docker's containers.
func foregroundObstacles(u units.Unit) []string {
	restart := systemctl(u, "restart", u.Name)
	c := u.Foreground()
	if c == nil && u.AwaitsRestart() {
		return []string{"the unit " + nameOf(u) + " still runs the command that it had before it was changed\n  Run " + restart + "."}
	}
	if c == nil {
		return nil
	}

	lines := []string{fmt.Sprintf("the unit %s runs `%s` in the foreground, so it would remove or restart the containers during the move",
		nameOf(u), cmdline.Format("docker compose %s", c.Command))}
	settings := []string{"[Service]", "Type=oneshot", "RemainAfterExit=yes", "Restart=no"}

	place := cmp.Or(c.Script, "the unit's ExecStart")
	switch {
	case c.Command != "up":
		lines = append(lines, "Remove that command from "+place+", and let `up -d` start the project.")
	case c.IsWrapped || u.StartLines > 1:
		lines = append(lines, "In "+place+", change that command to `"+cmdline.Format("%s", c.Detached())+"`.")
	default:
		settings = append(settings, "ExecStart=", "ExecStart="+strings.ReplaceAll(cmdline.Format("%s", c.Detached()), "%", "%%"))
	}

	lines = append(lines, "Run "+systemctl(u, "edit", u.Name)+", and add these lines:")
	for _, setting := range settings {
		lines = append(lines, "  "+setting)
	}
	return []string{strings.Join(append(lines, "Then run "+restart+", which restarts the project under Docker."), "\n  ")}
}

// thenReload ends the remedy for a unit that need not be restarted.
func thenReload(u units.Unit) string { return " Then run " + systemctl(u, "daemon-reload") + "." }

// bypassObstacle returns the reason why the link would not get a call, or would take it for an operator's, or "".
func bypassObstacle(u units.Unit, c units.Call, links movedlist.Links) string {
	switch {
	case !links.Intercept(c.Words[0]):
		return fmt.Sprintf("the unit %s calls %s, which does not lead to Colloid, so it could start the project on Docker's old data\n"+
			"  In %s, call `%s compose` instead.%s", nameOf(u), c.Words[0], cmp.Or(c.Script, "the unit"), links.Docker(), thenReload(u))
	case c.Login != "" && !u.IsTimed && (c.EndsContainers() || c.Command == "up"):
		remedy := "choose the account with User= instead." + thenReload(u)
		if u.Account != "" { // its manager cannot change the account
			remedy = "make it a unit of the system, in /etc/systemd/system."
		}
		return fmt.Sprintf("the unit %s runs Compose through %s, which hides the unit, so a reboot of this host would stop or deploy the project on all hosts\n"+
			"  Remove %[2]s from those commands, and %[3]s", nameOf(u), c.Login, remedy)
	}
	return ""
}

// helpFlag matches the words that give --help a value.
var helpFlag = regexp.MustCompile(`^(--help|-\w*h)=`)

// commandObstacle returns the reason why Colloid would refuse a call, or "". After `systemctl restart`, such a unit would leave
// the project down.
func (m *Move) commandObstacle(ctx context.Context, u units.Unit, c units.Call) string {
	// The text of a shell may handle the failure, and one that ends with its unit gets another command anyway.
	if c.IsWrapped || c.MayFail || u.Foreground() != nil {
		return ""
	}

	// With --help, a command only parses its flags, so no argument may turn that off. Only Compose's commands have --no-ansi.
	arguments := slices.DeleteFunc(slices.Clone(c.Arguments), helpFlag.MatchString)
	err := hostsetup.RunQuietly(ctx, m.app, slices.Concat([]string{c.Command, "--help", "--no-ansi"}, arguments))
	if err == nil {
		return ""
	}

	return fmt.Sprintf("the unit %s runs `%s`, which would fail after the move: %s\n  Change or remove that %s line.%s",
		nameOf(u), cmdline.Format("%s", c.Words), exit.CauseOf(err), c.Setting, thenReload(u))
}
