package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/launcher"
	"colloid.net/internal/service"
	"colloid.net/internal/trustfile"
	"colloid.net/ipc/api"
	"colloid.net/workload"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// PortDefault is the default UDP port of a cell.
const PortDefault = 12421

// runFlags describe the cell that the launcher starts.
type runFlags struct {
	hostname   string
	keysMax    uint32
	config     string
	disabled   []string
	directory  string
	bind       string
	advertises []string
	joins      []string
	tokenFile  string
	token      string // content of tokenFile, once read
	connecting bool   // the cell is started by connect
	window     string
	labels     []string
	user       string
	policy     string
	accounts   string // registry credentials file
	driver     string
	mapping    string
	search     string
}

func (f *runFlags) register(all *pflag.FlagSet) {
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	flags.StringVar(&f.directory, "directory", "", "state directory (default $COLLOID_DIR, or the system's)")
	flags.StringVar(&f.bind, "bind", "", "ADDR[:PORT] to listen on (default every address, port 12421)")
	flags.StringArrayVar(&f.joins, "join", nil, "HOST[:PORT][#TOKEN] of a cell to join; may be repeated")
	flags.StringVar(&f.tokenFile, "join-token-file", "", "file with a join token that this cell presents and accepts")
	flags.StringVar(&f.window, "join-window", "", "time for which a new cluster admits local networks (default 15m; 0 when joining or with a token)")
	flags.StringArrayVar(&f.advertises, "advertise", nil, "ADDR[:PORT] where others reach this cell; may be repeated")
	flags.StringArrayVar(&f.labels, "label", nil, "NAME=VALUE label for placement constraints; may be repeated")
	flags.StringVar(&f.user, "user", "", "user to run meshd as when started by root (default colloid, or an unused UID)")
	flags.StringVar(&f.policy, "policy", "", "host policy file that restricts workloads")
	flags.StringVar(&f.accounts, "credentials", "", "registry credentials file")
	flags.StringVar(&f.driver, "driver", "", "network I/O driver: auto, io_uring or epoll")
	flags.StringVar(&f.mapping, "port-mapping", "", "request a port mapping from the NAT gateway (on or off)")
	flags.StringVar(&f.search, "port-search", "", "probe ports to traverse symmetric NATs (on or off); when off, those peers use a relay")
	flags.StringVar(&f.config, "config-dir", launcher.SystemConfigDirectory, "directory of configuration and policy files")
	flags.StringArrayVar(&f.disabled, "disable-helper", nil, "NAME of a helper not to start; may be repeated")
	flags.StringVar(&f.hostname, "hostname", "", "name of this cell in status (default: the host name)")
	flags.Uint32Var(&f.keysMax, "keys-max", 0, "maximum number of keys that this cell stores (default 65536)")
	markDaemonFlags(flags)
	all.AddFlagSet(flags)
}

// environmentJoinToken passes the join token to meshd. A flag would be visible to every user of the host.
const environmentJoinToken = "COLLOID_JOIN_TOKEN"

// runAppliance runs the local cell until it is stopped. If first is not nil, it is called once the daemon responds; if
// it fails, runAppliance stops the cell and returns the error.
func runAppliance(command *cobra.Command, a *app, first func(*session) error) error {
	if err := loadConfig(a, command.Flags()); err != nil {
		return err
	}
	options, err := launcherOptions(a)
	if err != nil {
		return err
	}
	a.handlesInterrupt.Store(true) // the daemons must be stopped first
	ctx, cancel := context.WithCancelCause(command.Context())
	defer cancel(nil)
	announced := make(chan struct{})
	go func() {
		defer close(announced)
		if err := announce(ctx, a, filepath.Join(options.RunDirectory, launcher.SocketName), first); err != nil {
			cancel(err)
		}
	}()
	var unusable *launcher.DirectoryError
	switch err := launcher.Run(ctx, options); {
	case errors.Is(err, launcher.ErrMisconfigured), errors.As(err, &unusable):
		return fail(ExitConfiguration, "%w", err)
	case err != nil:
		return fail(ExitError, "%w", err)
	}
	var f *failure
	if errors.As(context.Cause(ctx), &f) {
		return f
	}
	cancel(nil)
	<-announced
	return nil
}

// socketPathMax is the kernel's limit on a Unix socket path, excluding the final NUL.
const socketPathMax = 107

func launcherOptions(a *app) (launcher.Options, error) {
	o := launcher.Options{Directory: a.run.directory, Output: os.Stderr, Log: service.NewLogger("launcher", a.Errors)}
	if o.Directory == "" {
		o.Directory = launcher.DefaultDirectory(a.Root, a.Variable)
	}
	if o.Directory == "" {
		return o, fail(ExitUsage, "neither $HOME nor $COLLOID_DIR is set: choose a state directory with --directory")
	}
	absolute, err := filepath.Abs(o.Directory)
	if err != nil {
		return o, fail(ExitUsage, "%w", err)
	}
	o.Directory = absolute
	if absolute == launcher.SystemDirectory && serviceInstalled() {
		return o, fail(ExitUnreachable, "systemd manages this host's cell: start it with `systemctl start colloid.target`")
	}
	if o.ConfigDirectory, err = filepath.Abs(a.run.config); err != nil {
		return o, fail(ExitUsage, "--config-dir: %w", err)
	}
	o.RunDirectory = launcher.RunDirectory(absolute)
	if socket := filepath.Join(o.RunDirectory, launcher.SocketName); len(socket) > socketPathMax {
		return o, fail(ExitUsage, "socket path %s is %d bytes long, the limit is %d: choose a shorter --directory",
			socket, len(socket), socketPathMax)
	} else if a.socket != "" && a.socket != socket {
		return o, fail(ExitUsage, "--socket selects the cell for other commands, and this cell listens on %s: "+
			"remove --socket, or choose another --directory", socket)
	}
	if a.Root {
		identity, err := launcher.LookupIdentity(a.run.user)
		if err != nil {
			return o, fail(ExitUsage, "%w", err)
		}
		o.Identity = &identity
	} else if a.run.user != "" {
		return o, fail(ExitUsage, "--user %s: only root can start meshd as another user", a.run.user)
	}
	if o.Meshd, err = meshdProgram(a, o); err != nil {
		return o, err
	}
	if a.Root {
		if err := launcher.RestrictClients(&o.Meshd); err != nil {
			return o, fail(ExitError, "%w", err)
		}
	}
	o.Helpers, err = helperPrograms(a, o)
	return o, err
}

func meshdProgram(a *app, o launcher.Options) (launcher.Program, error) {
	p := launcher.Program{Name: "meshd", Confinement: launcher.Confinement{Identity: o.Identity,
		Bounded: a.Root, NoNewPrivileges: true}}
	path, err := launcher.FindBinary("meshd", a.Variable)
	if err != nil {
		return p, fail(ExitError, "%w", err)
	}
	p.Path = path
	p.Arguments = []string{"--directory", launcher.ProgramDirectory(o.Directory, p.Name),
		"--socket", filepath.Join(o.RunDirectory, launcher.SocketName),
		"--trust-policy", filepath.Join(cmp.Or(o.ConfigDirectory, a.run.config), trustfile.PolicyName)}
	if a.run.bind != "" {
		bind, err := parseEndpoint("--bind", a.run.bind)
		if err != nil {
			return p, err
		}
		p.Arguments = append(p.Arguments, "--bind", bind.String())
	}
	for _, text := range a.run.advertises {
		advertise, err := parseEndpoint("--advertise", text)
		if err != nil {
			return p, err
		}
		switch address := advertise.Addr(); {
		case address.IsUnspecified():
			return p, fail(ExitUsage, "--advertise %q: cannot advertise a wildcard address; use a specific IP", text)
		case address.Zone() != "":
			return p, fail(ExitUsage, "--advertise %q: an IPv6 zone (%% suffix) is only valid on this machine; use an address "+
				"without one", text)
		}
		p.Arguments = append(p.Arguments, "--advertise", advertise.String())
	}
	if count := len(a.run.advertises); count > advertisesMax {
		return p, fail(ExitUsage, "--advertise is given %d times: a cell has at most %d addresses", count, advertisesMax)
	}
	labels := map[string]bool{}
	for _, label := range a.run.labels {
		if err := workload.CheckLabel(label); err != nil {
			return p, fail(ExitUsage, "--label %w", err)
		}
		name, _, _ := strings.Cut(label, "=")
		if labels[name] {
			return p, fail(ExitUsage, "--label %q: the label already has a different value", label)
		}
		labels[name] = true
		p.Arguments = append(p.Arguments, "--label", label)
	}
	for _, option := range []struct {
		flag, value string
		choices     []string
	}{
		{"--driver", a.run.driver, []string{"auto", "io_uring", "epoll"}},
		{"--port-mapping", a.run.mapping, []string{"on", "off"}},
		{"--port-search", a.run.search, []string{"on", "off"}},
		{"--hostname", a.run.hostname, nil},
	} {
		if option.value == "" {
			continue
		}
		if option.choices != nil && !slices.Contains(option.choices, option.value) {
			return p, fail(ExitUsage, "%s %s: use %s", option.flag, option.value, strings.Join(option.choices, " or "))
		}
		p.Arguments = append(p.Arguments, option.flag, option.value)
	}
	if a.run.keysMax != 0 {
		p.Arguments = append(p.Arguments, "--keys-max", fmt.Sprint(a.run.keysMax))
	}
	return p, addJoins(a, &p)
}

// addJoins passes the join addresses to meshd as arguments and the join token in its environment.
func addJoins(a *app, p *launcher.Program) error {
	key := ""
	for _, text := range a.run.joins {
		t, err := parseTarget(text)
		if err != nil {
			return err
		}
		if t.Key != "" && key != "" && t.Key != key {
			return fail(ExitUsage, "--join %s: all --join flags must use the same join token",
				t.Address())
		}
		if t.Key != "" {
			key = t.Key
		}
		p.Arguments = append(p.Arguments, "--join", t.Address())
	}
	if key != "" {
		p.Environment = append(p.Environment, environmentJoinToken+"="+key)
	}
	return addAdmission(a, p, len(a.run.joins) > 0 || a.run.connecting)
}

// enabledHelpers returns the helpers that the configuration does not disable.
func enabledHelpers(a *app) ([]launcher.HelperSpec, error) {
	for _, name := range a.run.disabled {
		if !launcher.IsHelper(name) {
			return nil, fail(ExitUsage, "--disable-helper %s: no such helper", name)
		}
	}
	return slices.DeleteFunc(slices.Clone(launcher.Helpers), func(h launcher.HelperSpec) bool {
		return slices.Contains(a.run.disabled, h.Name)
	}), nil
}

// helperPrograms returns the helpers that are selected, installed and usable by the current user.
func helperPrograms(a *app, o launcher.Options) (programs []launcher.Program, err error) {
	helpers, err := enabledHelpers(a)
	if err != nil {
		return nil, err
	}
	for _, h := range helpers {
		if h.NeedsRoot && !a.Root {
			continue
		}
		path, err := launcher.FindBinary(h.Name, a.Variable)
		if err != nil {
			if _, err := os.Stat(h.PolicyPath(o.ConfigDirectory)); err == nil || !h.OnDemand {
				a.talk("colloid: %s is not installed: this cell has no %s", h.Name, h.Feature)
			}
			continue
		}
		p, err := h.Program(path, o)
		if err != nil {
			return nil, fail(ExitError, "%w", err)
		}
		for _, file := range [][2]string{{"--policy", a.run.policy}, {"--credentials", a.run.accounts}} {
			if h.Name != "runnerd" || file[1] == "" {
				continue
			}
			if p.Arguments[slices.Index(p.Arguments, file[0])+1], err = filepath.Abs(file[1]); err != nil {
				return nil, fail(ExitUsage, "%s: %w", file[0], err)
			}
		}
		programs = append(programs, p)
	}
	return programs, nil
}

// parseEndpoint reads [ADDR][:PORT] and adds the default port.
func parseEndpoint(flag, text string) (netip.AddrPort, error) {
	given := text
	if strings.HasPrefix(text, ":") && !strings.HasPrefix(text, "::") {
		given = "[::]" + text
	}
	pair, err := api.ParseEndpoint(given, PortDefault)
	if err != nil {
		return pair, fail(ExitUsage, "%s: %w", flag, err)
	}
	return pair, nil
}

// advertisesMax is the maximum number of advertised addresses.
const advertisesMax = 4

// announceInterval is how often a starting or joining daemon is polled.
const announceInterval = 100 * time.Millisecond

// announce waits for the cell to start, then prints the next steps or any join problem. It returns the error from
// first.
func announce(ctx context.Context, a *app, socket string, first func(*session) error) error {
	said, warned := "", false
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(announceInterval):
		}
		client, err := api.Dial(socket)
		if err != nil {
			continue
		}
		s := &session{client: client, path: socket, app: a}
		reply, err := s.hello()
		if err == nil && !warned {
			warned = true
			announceWindow(a, s)
		}
		if err == nil && first != nil {
			if err := first(s); err != nil {
				client.Close()
				return err
			}
			first = nil
			reply, err = s.hello()
		}
		client.Close()
		switch {
		case err != nil || reply.State != "active":
		case reply.Joining == "":
			announceUp(a, reply, socket)
			return nil
		case said != reply.Joining && strings.HasPrefix(reply.Joining, "not "):
			said = reply.Joining
			a.talk("colloid: cell %s has started but is %s", reply.Cell, printable(said))
		}
	}
}

func announceUp(a *app, reply *api.HelloReply, socket string) {
	use := ""
	if a.Variable(launcher.EnvironmentDirectory) == "" && a.run.directory != "" {
		use = fmt.Sprintf(" --socket %s", socket)
	}
	a.talk("colloid: cell %s is up. Check it with `colloid%s status`; deploy with `colloid%s apply -f FILE`.\n"+
		"colloid: Ctrl-C stops the daemons and leaves workloads running; `colloid%s leave` stops both",
		reply.Cell, use, use, use)
}
