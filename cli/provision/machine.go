// Package provision installs, joins, configures and upgrades hosts through the operator's own SSH login, or
// directly if the operator works on the host.
//
// It is the only code that writes host policy from outside a host. Every command shows its changes first, checks what
// is already done, and can be repeated after an interrupt. No single host decides what is written to another.
package provision

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/asroot"
	"colloid.net/cli/client"
	"colloid.net/cli/client/ssh"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/ipc/api"
)

// machine is a host that the operator can log in to as root, or as a user with sudo.
type machine struct {
	app         *client.App
	destination ssh.Destination
	login       *ssh.Login
	facts       map[string]string // from inspectScript

	// These are set only for a local cell that runs without the packages.
	configDirectory string
	wrapper         []string // runs the scripts, in place of sudo
}

// inspectScript prints one NAME=VALUE line for each fact. It changes nothing and needs no privileges.
const inspectScript = `
has() { command -v "$1" >/dev/null; }
echo "system=$(uname -s)"
echo "processor=$(uname -m)"
echo "user=$(id -un)"
echo "uid=$(id -u)"
if [ "$(id -u)" = 0 ] || sudo -n true 2>/dev/null; then echo privileged=yes; fi
if has apt-get; then echo format=deb; elif has rpm; then echo format=rpm; else echo format=tar.gz; fi
if has systemctl; then
	echo "systemd=$(systemctl --version | sed -n '1s/^systemd \([0-9]*\).*/\1/p')"
	echo "systemd_state=$(systemctl is-system-running 2>/dev/null)"
fi
if has curl; then echo downloader=yes; fi
docker_root=$(sed -n 's/.*"data-root" *: *"\([^"]*\)".*/\1/p' /etc/docker/daemon.json 2>/dev/null)
for directory in "$docker_root" /var/lib/docker /var/snap/docker/common/var-lib-docker; do
	if [ -d "$directory" ]; then echo docker_data=yes; fi
done
if has restic; then echo restic=yes; fi
if has mke2fs || [ -e /usr/sbin/mke2fs ]; then echo e2fsprogs=yes; fi
# The package's last script creates the marker.
if has colloid && [ -e /var/lib/colloid/.installed ]; then echo installed=yes; fi
if [ -e ` + recordPath + ` ]; then echo has_record=yes; fi
if [ -e /usr/lib/systemd/system/colloid-controld.service ]; then echo controld=yes; fi
if grep -qsE '^ *[0-9]+: [0-9A-F]+:(0050|01BB) [0-9A-F:]+ 0A ' /proc/net/tcp /proc/net/tcp6; then echo web_ports=taken; fi
if grep -qsE '^ *[0-9]+: [0-9A-F]+:3085 ' /proc/net/udp /proc/net/udp6 && ! grep -qs '^ *bind' /etc/colloid/colloid.conf; then
	echo mesh_port=taken
fi
for directory in /usr /var/lib /var/lib/colloid; do
	echo "free_kib$directory=$(df -Pk $directory 2>/dev/null | awk 'NR == 2 { print $4 }')"
	echo "mode$directory=$(findmnt -nfo OPTIONS -T $directory 2>/dev/null | cut -d, -f1)"
done
` + diskScript

// inspect logs in to each host and collects its facts. It fails if any host is unusable.
func inspect(ctx context.Context, a *client.App, destinations []ssh.Destination) ([]*machine, error) {
	machines, problems := inspectEach(ctx, a, destinations)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if len(problems) > 0 {
		return nil, unchanged(problems...)
	}
	return machines, nil
}

// inspectEach returns the usable hosts, and a message for each of the others.
func inspectEach(ctx context.Context, a *client.App, destinations []ssh.Destination) (machines []*machine, problems []string) {
	for _, destination := range destinations {
		m, err := logIn(ctx, a, destination)
		if ctx.Err() != nil {
			return nil, nil
		}
		if err != nil {
			problems = append(problems, err.Error())
			continue
		}

		machines = append(machines, m)
	}

	return machines, problems
}

// logIn collects the facts of a host. It returns the machine even if that fails.
func logIn(ctx context.Context, a *client.App, destination ssh.Destination) (*machine, error) {
	m := &machine{app: a, destination: destination, login: a.Reach(destination).Share()}
	a.AtExit(m.login.Close)
	m.say("checking the host")

	text, err := m.execute(ctx, nil, "sh", "-c", inspectScript)
	m.facts = parseFacts(string(text))
	if m.facts["system"] == "" {
		err = ssh.WithRefusal(err)
	}
	if err == nil && m.facts["privileged"] == "" {
		err = errors.New("the user is not root and cannot use sudo without a password\n" +
			"  Log in as root, or give the user passwordless sudo. On the host itself, you can run colloid with sudo instead.")
	}
	if err != nil {
		return m, m.failure("log in", err)
	}

	if err := m.checkDisk(m.facts); err != nil {
		return m, m.failure("read its state", err)
	}
	return m, nil
}

// unchanged returns the failure for problems that were found before any change.
func unchanged(problems ...string) error {
	return &exit.Error{Code: exit.Failed, Lines: output.Group(problems...), Outcome: "no host was changed"}
}

func parseFacts(text string) map[string]string {
	facts := map[string]string{}
	for line := range strings.Lines(text) {
		if name, value, found := strings.Cut(strings.TrimSpace(line), "="); found {
			facts[name] = value
		}
	}
	return facts
}

// architecture returns the host's architecture as packages name it, or "" if there are none for it.
func (m *machine) architecture() string {
	return map[string]string{"x86_64": "amd64", "aarch64": "arm64"}[m.facts["processor"]]
}

// outputMarker separates a script's output from whatever the login scripts print.
const outputMarker = "colloid-output\n"

// run runs a shell script as root and returns its output. The script stops at the first error. input may be nil.
func (m *machine) run(ctx context.Context, input io.Reader, script string, arguments ...string) (string, error) {
	words := append([]string{"sh", "-euc", "echo " + outputMarker + script, "sh"}, arguments...)
	switch {
	case m.wrapper != nil:
		words = slices.Concat(m.wrapper, words)
	case m.facts["uid"] != "0":
		words = asroot.OverSSH(words...)
	}

	text, err := m.execute(ctx, input, words...)
	_, own, _ := strings.Cut(string(text), outputMarker)
	return own, err
}

func (m *machine) execute(ctx context.Context, input io.Reader, words ...string) ([]byte, error) {
	if m.app.Shell != nil {
		return m.app.Shell(m.destination, input, words...)
	}
	return m.login.Run(ctx, input, words...)
}

// say prints a line of progress.
func (m *machine) say(format string, arguments ...any) {
	m.app.Talk("%s: %s", m.destination, fmt.Sprintf(format, arguments...))
}

// failure returns the error for an operation that failed on this host.
func (m *machine) failure(operation string, err error) error {
	return exit.Errorf(exit.Failed, "%s: %s: %w", m.destination, operation, err)
}

// consent holds the flags that decide whether the changes that a command has shown are made.
type consent struct {
	yes    bool
	dryRun bool
	// revokes is set by a command that takes access away, which must not wait for a host that is down.
	revokes bool
	// explanations are printed just before the question.
	explanations []string
	// done says what the command had to do before it could ask. No answer undoes that.
	done string
	// onlyCompletes is set if the changes merely follow from what is done, and so need no question unless they have risks.
	onlyCompletes bool
}

func (c *consent) register(command *cobra.Command) {
	command.Flags().BoolVarP(&c.yes, "yes", "y", false, "do not ask for confirmation")
	command.Flags().BoolVar(&c.dryRun, "dry-run", false, "show the changes without making them")
}

// ask reports whether to go on. It asks only if standard input is a terminal.
func (c *consent) ask(a *client.App) (bool, error) {
	if c.dryRun || c.yes || c.onlyCompletes || !a.IsInteractive() {
		return !c.dryRun, nil
	}

	if c.done != "" {
		return c.askAboutRest(a)
	}

	err := a.Confirm()
	return err == nil, err
}

// askAboutRest asks the question of a command that has already done a part of its work.
func (c *consent) askAboutRest(a *client.App) (bool, error) {
	if a.Ask("%s. Also make the changes above? [y/N]", c.done) != client.Yes {
		return false, exit.Errorf(exit.Failed, "%s, but the changes above were not made\n"+
			"  Review the cluster file, and run `colloid cluster apply`.", c.done)
	}
	return true, nil
}

// selectedCluster returns the hosts that the context or --ssh selects.
func selectedCluster(a *client.App) (*client.Context, error) {
	target, err := a.Target()
	if err == nil && target == nil {
		err = exit.Errorf(exit.Usage, "this command reaches hosts over SSH\n  Select them with `colloid context set`, or with --ssh.")
	}
	if err != nil {
		return nil, err
	}

	// Connecting drops the revoked hosts from the context. The command also works while the daemons are down.
	if !target.Root.IsZero() {
		if session, err := a.Dial(); err == nil {
			session.Close()
		}
	}
	if len(target.Cells) == 0 {
		return nil, exit.Errorf(exit.Usage, "context %s has no hosts\n  Add hosts with `colloid context set`.", target.Name)
	}
	return target, nil
}

// updateContext saves a change to the selected context. The hosts of --ssh have none.
func updateContext(a *client.App, target *client.Context, change func(*client.Context)) error {
	if target.Name == "" {
		return nil
	}

	return a.UpdateContexts(func(contexts *client.Contexts) error {
		saved, err := contexts.Find(target.Name)
		if err == nil {
			change(saved)
		}
		return err
	})
}

// warnOfUnlisted reports that a command for all hosts misses some, if the cluster can tell.
func warnOfUnlisted(a *client.App, target *client.Context) {
	if target.Name == "" { // the operator has chosen the hosts
		return
	}

	_ = a.With(func(s *client.Session) error { // policy can be changed while the daemons are down
		status, err := s.Status()
		if count := len(members(status)); count > len(target.Cells) {
			a.Talk("warning: the cluster has %d hosts, but this command reaches only the %d in context %s\n"+
				"  List the others with `colloid context set`.", count, len(target.Cells), target.Name)
		}
		return err
	})
}

// members returns the cells that have not left the cluster.
func members(status *api.Status) []api.CellInfo {
	return slices.DeleteFunc(slices.Clone(status.Cells), func(c api.CellInfo) bool { return c.State == api.MemberGone || c.Revoked })
}

// pollInterval is how often a host is checked while a command waits for it.
const pollInterval = time.Second

// poll calls check until it succeeds or the timeout expires, and returns its last error.
func poll(ctx context.Context, timeout time.Duration, check func() error) error {
	return client.Retry(ctx, pollInterval, timeout, check)
}
