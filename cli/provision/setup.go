package provision

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/client/ssh"
	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

const setupHelp = `The user must be root, or able to use sudo without a password. The command checks the hosts, shows what it will
install and add to their policy, and asks if it runs on a terminal. It is safe to interrupt and to repeat.

By default, host policy grants HTTP and HTTPS ingress on ports 80 and 443, exec and cp for your operator key, and
synchronous volumes. The --no flags withhold a grant; "colloid cluster policy rm" revokes one.

Without --packages, the packages come from $COLLOID_PACKAGES, from where the context's came from, or from the directory
dist beside this binary's directory bin.`

// setupFlags are the flags of init and cells add.
type setupFlags struct {
	consent
	grantFlags
	packages string
}

func (f *setupFlags) register(command *cobra.Command) {
	f.consent.register(command)
	f.grantFlags.register(command)
	registerPackages(command, &f.packages)
}

// InitCommand returns `colloid init`.
func InitCommand(a *client.App) *cobra.Command {
	var flags setupFlags
	var name string
	command := &cobra.Command{
		Use:   "init [USER@]HOST[:PORT]",
		Short: "Set up the first host of a cluster over SSH",
		Long: "Installs Colloid on a host, starts its cell, and makes it the current context. Add more hosts with\n" +
			"\"colloid cells add\".\n\n" + setupHelp,
		Example: "  colloid init root@host1\n  colloid init admin@host1 --name staging --packages dist --no-ingress",
		Args:    cobra.ExactArgs(1),
		RunE: func(command *cobra.Command, arguments []string) error {
			if a.Socket != "" || a.SSH != "" || a.Context != "" {
				return exit.Errorf(exit.Usage, "init creates a context: name it with --name, and omit --socket, --ssh and --context")
			}
			if err := client.CheckContextName(name); err != nil {
				return err
			}

			destinations, err := client.Destinations(arguments)
			if err != nil {
				return err
			}

			return initCluster(command.Context(), a, flags, name, destinations[0])
		},
	}

	command.Flags().StringVar(&name, "name", "default", "name of the new context")
	flags.register(command)
	return command
}

func initCluster(ctx context.Context, a *client.App, flags setupFlags, name string, first ssh.Destination) error {
	contexts, err := a.Contexts()
	if err != nil {
		return err
	}

	c := cmp.Or(contexts.All[name], &client.Context{Cells: []ssh.Destination{first}})
	taken := exit.Errorf(exit.Usage, "context %s names another cluster: join that with `colloid cells add`, "+
		"or choose another --name", name)
	if !slices.Contains(c.Cells, first) {
		return taken
	}

	s, err := newSetup(ctx, a, flags, c, []ssh.Destination{first})
	if err != nil {
		return err
	}

	// A reinstalled host must rejoin the others, and not replace them in the context.
	if current := s.hosts[0].status; len(c.Cells) > 1 && (current == nil || current.Cell.Cluster != c.Cluster) {
		return taken
	}

	checkCluster := func(status *api.Status) error {
		if c.Cluster != "" && status.Cell.Cluster != c.Cluster {
			return fmt.Errorf("its cell is not in the cluster of context %s: remove the context, or choose another --name", name)
		}
		return nil
	}

	s.show()
	if proceed, err := flags.ask(a); !proceed {
		return err
	}

	session, status, err := s.prepare(ctx, s.hosts[0], checkCluster)
	if err != nil {
		return err
	}

	session.Close()
	c.Cluster = status.Cell.Cluster
	c.Policy = s.policy
	c.Packages = string(s.source)

	err = a.UpdateContexts(func(contexts *client.Contexts) error {
		contexts.All[name] = c
		contexts.Current = name
		return nil
	})
	if err == nil {
		a.Data("%s is ready, and the current context is %s", first, name)
	}

	return err
}

// AddCommand returns `colloid cells add`.
func AddCommand(a *client.App) *cobra.Command {
	var flags setupFlags
	command := &cobra.Command{
		Use:   "add [USER@]HOST[:PORT]...",
		Short: "Set up hosts over SSH and join them to the cluster",
		Long: `Installs Colloid on each host, joins it to the current context's cluster, and adds it to the context. The hosts get
the policy that "colloid init" and "colloid cluster policy add" have given the others.

` + setupHelp,
		Example: "  colloid cells add root@host2 root@host3",
		Args:    cobra.MinimumNArgs(1),
		RunE: func(command *cobra.Command, arguments []string) error {
			destinations, err := client.Destinations(arguments)
			if err != nil {
				return err
			}
			return addCells(command.Context(), a, flags, destinations)
		},
	}

	flags.register(command)
	return command
}

func addCells(ctx context.Context, a *client.App, flags setupFlags, destinations []ssh.Destination) error {
	target, err := selectedCluster(a)
	if err != nil {
		return err
	}

	seed, err := findSeed(a)
	if err != nil {
		return err
	}

	s, err := newSetup(ctx, a, flags, target, destinations)
	if err != nil {
		return err
	}

	for _, h := range s.hosts {
		if err := seed.checkJoin(ctx, h, s.policy); err != nil {
			return unchanged(h.failure("cannot join", err).Error())
		}
	}

	s.show()
	if proceed, err := flags.ask(a); !proceed {
		return err
	}

	for _, h := range s.hosts {
		session, status, err := s.prepare(ctx, h, seed.checkCluster)
		if err != nil {
			return err
		}

		err = seed.join(ctx, h.machine, session, status)
		session.Close()
		if err != nil {
			return h.failure("join the cluster", err)
		}

		err = updateContext(a, target, func(c *client.Context) {
			if !slices.Contains(c.Cells, h.destination) {
				c.Cells = append(c.Cells, h.destination)
			}
			c.Packages = string(s.source)
		})
		if err != nil {
			return err
		}

		a.Data("%s is a member of the cluster", h.destination)
	}

	return nil
}

// setup is the plan for a group of hosts.
type setup struct {
	app     *client.App
	cluster string // the context's, or empty
	source  source
	policy  map[string][]string
	hosts   []*plannedHost
}

// plannedHost is a host with the changes that it needs.
type plannedHost struct {
	*machine
	release *release    // nil if Colloid is installed
	status  *api.Status // nil unless its cell is running
	files   []*file
}

// newSetup checks all hosts and plans their changes.
func newSetup(ctx context.Context, a *client.App, flags setupFlags, c *client.Context, destinations []ssh.Destination) (*setup, error) {
	s := &setup{app: a, cluster: c.Cluster}
	var err error
	s.source, err = findSource(a, flags.packages, c.Packages)
	if err != nil {
		return nil, err
	}

	machines, err := inspect(ctx, a, destinations)
	if err != nil {
		return nil, err
	}
	s.policy, err = policyOf(a, c)
	if err != nil {
		return nil, err
	}

	flags.withhold(s.policy)
	var problems []string
	for _, m := range machines {
		h := &plannedHost{machine: m}
		if err := s.plan(ctx, h); err != nil {
			problems = append(problems, m.failure("cannot set up the host", err).Error())
		}
		s.hosts = append(s.hosts, h)
	}

	if len(problems) > 0 {
		return nil, unchanged(problems...)
	}

	return s, nil
}

func (s *setup) plan(ctx context.Context, h *plannedHost) (err error) {
	if err := h.checkPlatform(); err != nil {
		return err
	}

	if h.facts["installed"] == "" {
		h.release, err = h.findRelease(ctx, s.source)
		if err != nil {
			return err
		}
	} else if session, status, err := h.connect(); err == nil { // otherwise prepare starts the cell
		session.Close()
		h.status = status
	}

	// A member got its policy before it joined, possibly with grants withheld or revoked since.
	if h.status != nil && h.status.Cell.Cluster == s.cluster {
		return nil
	}
	h.files, err = h.planPolicy(ctx, s.policy)
	if err != nil {
		return err
	}

	for _, f := range h.files {
		if h.release == nil {
			if err := f.check(ctx); err != nil {
				return err
			}
		}

		opensWebPort := slices.Contains(f.changes, "+ listen http :80") || slices.Contains(f.changes, "+ listen https :443")
		if opensWebPort && h.facts["web_ports"] == "taken" {
			return errors.New("another server listens on port 80 or 443: stop it, or use --no-ingress")
		}
	}

	return nil
}

// show prints the plan.
func (s *setup) show() {
	for _, h := range s.hosts {
		s.app.Data("%s:", h.destination)
		if h.release != nil {
			s.app.Data("  install %s from %s", strings.Join(h.release.files, " and "), h.release.source)
		} else {
			s.app.Data("  Colloid is installed")
		}

		if h.facts["uid"] != "0" {
			s.app.Data("  add user %s to the groups %s and %s", h.facts["user"], api.GroupRead, api.GroupWrite)
		}

		for _, f := range h.files {
			f.show()
		}
	}
}

// startTimeout is how long a cell has to become active, and to see a new member.
const startTimeout = 2 * time.Minute

// startScript also starts the helpers that exited because their policy gave them nothing to do.
const startScript = "systemctl start colloid.target"

// statusAsRoot starts an installed cell and returns its status. The operator's user may have no access to it yet.
func (m *machine) statusAsRoot(ctx context.Context) (*api.Status, error) {
	status := new(api.Status)
	err := poll(ctx, startTimeout, func() error {
		// The exit status reports alarms, so only the output counts.
		text, err := m.run(ctx, nil, startScript+"; colloid --context local status -o json")
		if decodeErr := json.Unmarshal([]byte(text), status); decodeErr != nil {
			return cmp.Or(err, decodeErr)
		}
		if status.Cell.State != api.PhaseActive {
			return fmt.Errorf("the cell is %s", status.Cell.State)
		}
		return nil
	})

	return status, err
}

// prepare installs, configures and starts a host's cell, and returns a session on it. A host that already has a cell
// is changed only if accept agrees to its status.
func (s *setup) prepare(ctx context.Context, h *plannedHost, accept func(*api.Status) error) (*client.Session, *api.Status, error) {
	if h.release != nil {
		err := h.install(ctx, h.release)
		if err == nil {
			// The package has brought its own files, which hold only comments.
			h.files, err = h.planPolicy(ctx, s.policy)
		}
		if err != nil {
			return nil, nil, h.failure("install the package", err)
		}
	}

	if h.facts["has_state"] != "" {
		status, err := h.statusAsRoot(ctx)
		if err == nil {
			err = accept(status)
		}
		if err != nil {
			return nil, nil, h.failure("its policy was not changed", err)
		}
	}

	for _, f := range h.files {
		if err := f.write(ctx); err != nil {
			return nil, nil, err
		}
	}

	if h.facts["uid"] != "0" {
		if _, err := h.run(ctx, nil, `usermod -aG "$1" "$SUDO_USER"`, api.GroupRead+","+api.GroupWrite); err != nil {
			return nil, nil, h.failure("give the user access to the cell", err)
		}
	}

	h.say("starting the cell")
	if _, err := h.run(ctx, nil, startScript); err != nil {
		return nil, nil, h.failure("start the cell", err)
	}

	var session *client.Session
	var status *api.Status
	err := poll(ctx, startTimeout, func() (err error) {
		session, status, err = h.connect()
		if err == nil && status.Cell.State != api.PhaseActive {
			session.Close()
			err = fmt.Errorf("the cell is %s", status.Cell.State)
		}
		return err
	})
	if err != nil {
		return nil, nil, h.failure("wait for the cell", fmt.Errorf("%w: see `journalctl -u 'colloid-*'` on the host", err))
	}

	if err := h.doctor(ctx); err != nil {
		session.Close()
		return nil, nil, err
	}

	return session, status, nil
}

// connect opens a session on the host's cell.
func (m *machine) connect() (*client.Session, *api.Status, error) {
	session, err := m.app.DialCell(m.destination)
	if err != nil {
		return nil, nil, err
	}

	status, err := session.Status(false)
	if err != nil {
		session.Close()
		return nil, nil, err
	}

	return session, status, nil
}

// doctor prints the findings of `colloid doctor` about the host, and fails if it cannot run workloads.
func (m *machine) doctor(ctx context.Context) error {
	text, err := m.run(ctx, nil, "colloid doctor -o json")
	var findings []struct{ Check, Level, Text, Fix string }
	if decodeErr := json.Unmarshal([]byte(text), &findings); decodeErr != nil {
		return m.failure("run colloid doctor", cmp.Or(err, decodeErr))
	}

	failed := false
	for _, f := range findings {
		// The check "cell" repeats the cluster's alarms, which a new host may be meant to clear.
		if f.Level == "ok" || f.Check == "cell" {
			continue
		}
		m.say("%s: %s; %s", f.Level, f.Text, strings.ReplaceAll(f.Fix, "\n", "; "))
		failed = failed || f.Level == "fail"
	}

	if failed {
		return m.failure("check the host", errors.New("correct the failures above, and repeat the command"))
	}

	return nil
}
