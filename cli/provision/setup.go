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
	"colloid.net/cli/clusterfile"
	"colloid.net/cli/security"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
)

// hasMembers reports whether any host of the file has been set up.
func (c *change) hasMembers() bool {
	return slices.ContainsFunc(c.file.Hosts, func(entry *clusterfile.Host) bool { return entry.Cell != "" })
}

// planSetUp checks that a host can become a member, and finds its packages. The error has a line for each obstacle.
func (c *change) planSetUp(ctx context.Context, h *plannedHost) error {
	var all []error
	for _, text := range h.obstacles(ctx) {
		all = append(all, errors.New(text))
	}
	all = append(all, c.checkAdmitter(), c.planCell(ctx, h))

	for i, err := range all {
		if err != nil {
			all[i] = h.failure("cannot set up the host", err)
		}
	}
	return errors.Join(all...)
}

// planCell checks the cell that a host already runs, or else finds its packages.
func (c *change) planCell(ctx context.Context, h *plannedHost) error {
	if h.status != nil {
		if !c.hasMembers() {
			for _, w := range h.status.Workloads {
				h.adopted = append(h.adopted, w.Key)
			}
		}
		return cmp.Or(c.checkCell(h.status), c.checkVersion(h.status.Cell.Version))
	}
	if h.facts["installed"] != "" || h.architecture() == "" {
		return nil
	}

	from, err := c.findSource(ctx, c.app, c.target)
	if err != nil {
		return err
	}

	from.remember(c.target)
	h.release, err = h.findRelease(ctx, from)
	if err != nil {
		return err
	}
	return c.checkVersion(h.release.version)
}

// checkVersion refuses a new member whose version no member has, because that host might be unable to run the others' services.
func (c *change) checkVersion(version string) error {
	if c.seed == nil || !c.hasMembers() {
		return nil
	}

	current := c.seed.status.Cell.Version
	isShared := slices.ContainsFunc(members(c.seed.status), func(cell api.CellInfo) bool { return cell.Version == version })
	isFromPackages := versionPattern.MatchString(current)
	if version == current || isShared || !isFromPackages {
		return nil
	}
	return fmt.Errorf("it would run version %.40s, but the cluster runs %.40s\n"+
		"  Use the packages of the cluster's version, or first run `colloid cells upgrade` with the others.", version, current)
}

// checkAdmitter returns an error if the operator could install a host, but not make it a member.
func (c *change) checkAdmitter() error {
	if c.hasMembers() && c.seed == nil {
		return c.seedErr
	}
	if c.file.Root.IsZero() || c.dryRun {
		return nil
	}

	key, err := client.OperatorKey(c.app)
	if err != nil {
		return err
	}

	self := c.file.Operator(trust.PublicKey(key))
	if self == nil || self.Role != trust.RoleAdmin {
		return errors.New("only an admin can add a host, and your key is not an admin's\n" +
			"  Ask an admin to run `colloid trust add`. If the admin keys are lost, use `colloid trust recover`.")
	}
	return nil
}

// checkCell keeps a host from being taken out of a cluster that is in use, and a revoked one from getting new secrets.
func (c *change) checkCell(status *api.Status) error {
	hasWork := len(status.Workloads) > 0 || len(status.Volumes) > 0
	keepsWork := !c.hasMembers() && c.file.Restoring == "" // init signs what a single cell runs
	switch {
	case c.isRevoked(status.Cell.ID):
		return errors.New("the host was revoked\n  Reinstall the machine before you add it again.")
	case c.file.HostOf(status.Cell.ID) != nil:
		return fmt.Errorf("the host has the same identity as %s, so it is the same machine or a clone of it", c.file.HostOf(status.Cell.ID).Destination)
	case status.Cell.Cluster == c.file.Cluster:
		return nil
	case len(members(status)) > 1 || (hasWork && !keepsWork):
		return errors.New("the host has workloads, volumes or peers in another cluster\n" +
			"  To move the host, run `colloid cells leave` or `colloid connect --merge` on it.\n" +
			"  To manage the other cluster instead, run `colloid context set` and `colloid cluster pull`.")
	}
	return nil
}

// setUp installs and configures a host, and makes its cell a member. The first one begins the cluster.
func (c *change) setUp(ctx context.Context, h *plannedHost) error {
	session, status, err := c.start(ctx, h)
	if err != nil {
		return err
	}
	defer session.Close()

	h.status = status
	isFirst := !c.hasMembers()
	wasSigned := false
	if isFirst {
		wasSigned, err = c.bootstrap(h, session, status)
		if err != nil {
			return err
		}
	}

	// The pin comes before the cluster's state. The edge comes after it, because it could not serve a client sooner.
	edge := slices.IndexFunc(h.files, func(f *file) bool { return f.policy() == "edged" })
	early := slices.Delete(slices.Clone(h.files), edge, edge+1)
	n := newcomer{h, c, session}
	err = n.enter(ctx, early, isFirst)
	h.hasEntered = isFirst || err == nil || n.mayHaveJoined()
	if !h.hasEntered {
		h.restoreFiles(ctx, early)
	}
	if err != nil {
		return err
	}

	if err := h.writeFiles(ctx, h.files[edge:edge+1]); err != nil {
		return err
	}
	if _, err := h.run(ctx, nil, startScript); err != nil {
		return h.failure("start the helpers", err)
	}

	h.entry.Cell = status.Cell.ID
	if err := c.save(); err != nil || !isFirst {
		return err
	}

	c.connect()
	if c.seedErr != nil || !wasSigned {
		return c.seedErr
	}

	// A host that was restored from an image has a new cell, which the signed state does not know.
	if err := n.join(ctx); err != nil {
		return h.failure("admit the cell", err)
	}
	return nil
}

// enter writes some of the host's files, checks that it can run workloads with them, and joins it unless it is the first.
func (h newcomer) enter(ctx context.Context, files []*file, isFirst bool) error {
	if err := h.shareNamedFiles(ctx); err != nil {
		return err
	}
	if err := h.writeFiles(ctx, files); err != nil {
		return err
	}
	if err := h.awaitPin(ctx, h.session, h.change.file.Root, isFirst); err != nil {
		return err
	}
	if err := h.doctor(ctx, h.irrelevantChecks()); err != nil || isFirst {
		return err
	}

	if err := h.join(ctx); err != nil {
		return h.failure("join the cluster", err)
	}
	return nil
}

// irrelevantChecks returns the checks of `colloid doctor` whose findings a new host's operator need not act on.
func (h newcomer) irrelevantChecks() []string {
	checks := []string{"cell"} // it repeats the cluster's alarms, which a new host may be meant to clear
	if len(h.change.file.Hosts) > 1 {
		return checks
	}

	// A move knows Docker's ports and the operator's own rules, and offers to add exactly the rules that are missing.
	if h.change.hasLocalDocker() {
		checks = append(checks, "firewall")
	}
	return append(checks, "peers")
}

// bootstrap makes a single cell the file's cluster, and signs its state unless that was signed before.
func (c *change) bootstrap(h *plannedHost, session *client.Session, status *api.Status) (wasSigned bool, err error) {
	view, err := session.TrustView(trust.SubjectRoster)
	if err != nil {
		return false, err
	}
	if !view.Root.IsZero() && view.Root != c.file.Root {
		return false, h.failure("create the cluster", errors.New("the host already trusts another root key\n"+
			"  To manage its existing cluster, run `colloid context set` and `colloid cluster pull`."))
	}

	c.file.Cluster = status.Cell.Cluster
	if err := c.save(); err != nil || view.Epoch != 0 {
		return view.Epoch != 0, err
	}

	root, err := security.RootKey(c.app, c.file.Root, "")
	if err != nil {
		return false, err
	}

	first := security.FirstCell{Cluster: c.file.Cluster, ID: status.Cell.ID, Workloads: h.adopted}
	return false, security.BeginCluster(session, root, c.file.Roster(), first)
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
			return fmt.Errorf("the host is %s", status.Cell.State)
		}
		return nil
	})

	return status, err
}

// start installs and starts a host's cell, and returns a session on it. It refuses a cell that must not join.
func (c *change) start(ctx context.Context, h *plannedHost) (*client.Session, *api.Status, error) {
	if h.release != nil {
		if err := h.install(ctx, h.release); err != nil {
			return nil, nil, h.failure("install the package", err)
		}

		h.release = nil

		// The package has brought its own files, which hold only comments.
		if err := h.load(ctx); err != nil {
			return nil, nil, err
		}
		if err := c.planFiles(h); err != nil {
			return nil, nil, h.failure("plan its policy", err)
		}
	}

	h.say("starting Colloid")
	status, err := h.statusAsRoot(ctx)
	if err != nil {
		return nil, nil, h.failure("wait for Colloid to start", fmt.Errorf("%w\n  Read the log with `journalctl -u 'colloid-*'` on the host.", err))
	}
	if err := c.checkCell(status); err != nil {
		return nil, nil, h.failure("its policy was not changed", err)
	}

	if h.facts["uid"] != "0" {
		if _, err := h.run(ctx, nil, `usermod -aG "$1" "$SUDO_USER"`, api.GroupRead+","+api.GroupWrite); err != nil {
			return nil, nil, h.failure("give the user access to Colloid", err)
		}
	}

	session, _, err := h.connect()
	return session, status, err
}

// connect opens a session on the host's cell.
func (m *machine) connect() (*client.Session, *api.Status, error) {
	session, err := m.app.DialCell(m.destination)
	if err != nil {
		return nil, nil, err
	}

	status, err := session.Status()
	if err != nil {
		session.Close()
		return nil, nil, err
	}

	return session, status, nil
}

// doctor prints the findings of `colloid doctor` about the host, and fails if it cannot run workloads.
func (m *machine) doctor(ctx context.Context, ignored []string) error {
	text, err := m.run(ctx, nil, "colloid doctor -o json")
	var findings []struct{ Check, Level, Text, Fix string }
	if decodeErr := json.Unmarshal([]byte(text), &findings); decodeErr != nil {
		return m.failure("run colloid doctor", cmp.Or(err, decodeErr))
	}

	failed := false
	for _, f := range findings {
		if f.Level == "ok" || slices.Contains(ignored, f.Check) {
			continue
		}
		m.app.Talk("%s: %s: %s\n  Fix: %s", m.destination, f.Level, f.Text, strings.ReplaceAll(f.Fix, "\n", "\n  "))
		failed = failed || f.Level == "fail"
	}

	if failed {
		return m.failure("check the host", errors.New("some checks have failed\n  Correct the failures above, and repeat the command."))
	}

	return nil
}
