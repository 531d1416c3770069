package provision

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/client/ssh"
	"colloid.net/cli/clusterfile"
	"colloid.net/cli/exit"
	"colloid.net/cli/filetree"
	"colloid.net/cli/output"
	"colloid.net/cli/security"
	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
)

// change is one run of a command that makes the hosts match the cluster file. Every such command opens the file, edits
// it in memory and calls apply. The file is saved before the hosts follow, so `colloid cluster apply` completes a change
// that was interrupted or that missed a host.
type change struct {
	options
	app    *client.App
	target *client.Context

	file    *clusterfile.File
	path    string
	applied *clusterfile.File // the newest copy that a host has; empty if none has any
	secrets map[string]string // new ones, by the name of their reference

	seed    *seed // nil if no cell answers
	seedErr error
	hosts   map[*clusterfile.Host]*plannedHost
	known   map[ssh.Destination]string // the context's cells before it followed the file
	named   []ssh.Destination          // the hosts that the operator has typed
	isInit  bool

	removals []removal
	linkKeys []security.LinkKeys // of the cells that the change has removed
	roster   rosterChange
	newRoot  ed25519.PrivateKey // not saved yet
	// prepare, if set, runs after the operator has agreed and before anything is saved.
	prepare func() error
	risks   []string // what needs a confirmation even in a script
	missed  []string // what cannot be done now
}

// options say how far a change goes.
type options struct {
	consent
	packageFlags
	format client.OutputFormat
	// setsUpHosts installs and joins the hosts that have no cell yet.
	setsUpHosts bool
	// guardsPorts refuses a new host that would open ports; see checkOpenPorts.
	guardsPorts bool
	// isExact also undoes the changes that were made without the file.
	isExact bool
	// toleratesMissed is set if the command has done its work even while other hosts are down.
	toleratesMissed bool
	// alsoRemoves, if set, selects hand-written statements that the operator has asked to remove.
	alsoRemoves func(h *clusterfile.Host, policy string, s statement) bool
}

func newChange(a *client.App, o options, target *client.Context, f *clusterfile.File, path string) *change {
	return &change{
		options: o, app: a, target: target, file: f, path: path, applied: new(clusterfile.File),
		secrets: map[string]string{}, hosts: map[*clusterfile.Host]*plannedHost{}, known: maps.Clone(target.IDs),
	}
}

// selectedContext returns the context that the command is for.
func selectedContext(a *client.App) (*client.Context, error) {
	target, err := a.Target()
	if err == nil && (target == nil || target.Name == "") {
		err = exit.Errorf(exit.Usage, "this command needs a context, and not --ssh or a local cell\n"+
			"  To create a cluster, run `colloid init localhost` or `colloid init USER@HOST`. To use an existing cluster, run `colloid context set`.")
	}
	return target, err
}

func errNoFile(target *client.Context) error {
	return exit.Errorf(exit.Usage, "this command needs the cluster file, and %s does not exist\n"+
		"  Name yours with `%s`, or rebuild it from the hosts with `colloid cluster pull`.",
		target.ClusterFilePath(), cmdline.Format("colloid context set %s --file FILE", target.Name))
}

// checkWorkingCopy refuses to ignore a differing copy of the context's file in the working directory. It does not use
// that copy either, because the file decides what runs as root, and any repository could contain one.
func checkWorkingCopy(a *client.App, target *client.Context) error {
	path := target.ClusterFilePath()
	nearby, _ := filepath.Abs(filepath.Base(path))
	if nearby == path {
		return nil
	}

	recorded, _ := filetree.ReadAlike(path) // the caller reports a failure
	text, _ := filetree.ReadAlike(nearby)   // usually there is none
	if bytes.Contains(text, []byte(target.Cluster)) && len(text) > 0 && !bytes.Equal(text, recorded) {
		return exit.Errorf(exit.Usage, "context %s uses %s, and the copy in this directory differs\n"+
			"  Run the command there, or switch with `%s`.",
			target.Name, path, cmdline.Format("colloid context set %s --file %s", target.Name, filepath.Base(path)))
	}

	a.Talk("using %s", path)
	return nil
}

// openChange reads the cluster file of the selected context and surveys its hosts.
func openChange(ctx context.Context, a *client.App, o options) (*change, error) {
	target, err := selectedContext(a)
	if err != nil {
		return nil, err
	}

	release, err := a.TakeTurn(ctx)
	if err != nil {
		return nil, err
	}
	a.AtExit(release)

	path := target.ClusterFilePath()
	if err := checkWorkingCopy(a, target); err != nil {
		return nil, err
	}

	f, err := clusterfile.Read(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, errNoFile(target)
	case err != nil:
		return nil, &exit.Error{Code: exit.Usage, Lines: []string{err.Error()}}
	case f.Cluster != target.Cluster:
		return nil, exit.Errorf(exit.Usage, "%s describes another cluster than context %s\n"+
			"  Set up the context with `colloid context set`.", path, target.Name)
	case f.Root.IsZero() && !target.Root.IsZero():
		return nil, exit.Errorf(exit.Usage, "the cluster requires signatures, but %s has no root key\n"+
			"  Run `colloid cluster pull`.", path)
	}

	c := newChange(a, o, target, f, path)
	return c, c.survey(ctx)
}

// survey asks the cluster and the hosts for their state. It fails if the file is outdated.
func (c *change) survey(ctx context.Context) error {
	// Connecting also finds the hosts that were revoked, which must not be logged in to.
	c.connect()
	if err := c.inspectHosts(ctx); err != nil {
		return err
	}

	for _, entry := range c.file.Hosts {
		h := c.hosts[entry]
		if h == nil || h.record.file.Cluster != c.file.Cluster {
			continue
		}

		theirs := h.record.file
		if !c.file.Revision.Includes(theirs.Revision) {
			return &exit.Error{Code: exit.Conflict, Lines: []string{
				fmt.Sprintf("%s is outdated: it lacks revision %d, which %s has", c.path, theirs.Revision.Number, h.destination),
				"  Update the file from version control or with `colloid cluster pull`, and repeat the command.",
			}}
		}
		if theirs.Revision.Number > c.applied.Revision.Number && c.isKnown(entry) {
			c.applied = theirs
		}
	}

	c.outvoteForgedRecords()
	return nil
}

// outvoteForgedRecords replaces the hosts' copies of the newest revision with the one that most have. The copy tells an edit of
// the file from a change without it, so a forged one could bring back a removed operator.
func (c *change) outvoteForgedRecords() {
	var holders []*plannedHost
	votes := map[string]int{}
	for _, entry := range c.file.Hosts {
		h := c.hosts[entry]
		if h != nil && c.isKnown(entry) && h.record.file.Cluster == c.file.Cluster && h.record.file.Revision == c.applied.Revision {
			holders = append(holders, h)
			votes[h.record.Text]++
		}
	}
	if len(votes) < 2 {
		return
	}

	common := slices.MaxFunc(holders, func(a, b *plannedHost) int { return votes[a.record.Text] - votes[b.record.Text] })
	c.applied = common.record.file
	for _, h := range holders {
		if h.record.Text != common.record.Text {
			c.app.Talk("warning: %s and %s have different copies of revision %d", h.destination, common.destination, c.applied.Revision.Number)
			h.record.file = c.applied
		}
	}

	if c.isExact && 2*votes[common.record.Text] <= len(holders) {
		c.risks = append(c.risks, "no majority of hosts confirms the file that was applied last, so check the operators and hosts above")
	}
}

// connect opens a session on a member of the file's cluster. Host policy can be changed without one.
func (c *change) connect() {
	c.target.Follow(c.file, c.path)
	c.app.Select(c.target)
	c.seed, c.seedErr = findSeed(c.app)
}

// inspectHosts logs in to the hosts that have not been inspected yet, except revoked ones.
func (c *change) inspectHosts(ctx context.Context) error {
	for _, entry := range c.file.Hosts {
		if c.hosts[entry] != nil || c.isRevoked(entry.Cell) {
			continue
		}

		destination := entry.Destination
		if c.target.User != clusterfile.RelayUser {
			destination.User = cmp.Or(c.target.User, destination.User)
		}
		c.hosts[entry] = surveyHost(ctx, c.app, destination)
	}
	return ctx.Err()
}

// knowsMembers reports whether the hosts agree on the members and their labels.
func (c *change) knowsMembers() bool { return c.seed != nil && c.seed.disagreement == nil }

// cell returns the cluster's record of a cell. One that it does not know is gone. The caller checks knowsMembers.
func (s *seed) cell(id string) api.CellInfo {
	for _, cell := range s.membership.Cells {
		if cell.ID == id {
			return cell
		}
	}
	return api.CellInfo{ID: id, State: api.MemberGone}
}

func (c *change) isRevoked(cell string) bool {
	if c.file.Root.IsZero() && c.knowsMembers() && c.seed.cell(cell).Revoked {
		return true
	}
	return slices.Contains(c.target.Revoked, cell)
}

// runsItsCell reports whether a host says that it is the member that the file names.
func (c *change) runsItsCell(entry *clusterfile.Host) bool {
	h := c.hosts[entry]
	return h != nil && h.status != nil && h.status.Cell.ID == entry.Cell && h.status.Cell.Cluster == c.file.Cluster
}

// hasDeparted reports whether a host's cell has left, or was forgotten or revoked.
func (c *change) hasDeparted(entry *clusterfile.Host) bool {
	if entry.Cell == "" {
		return false
	}

	isGone := c.knowsMembers() && c.seed.cell(entry.Cell).State == api.MemberGone
	return c.isRevoked(entry.Cell) || (isGone && !c.runsItsCell(entry))
}

// apply shows what differs from the file and, if the operator agrees, changes it.
func (c *change) apply(ctx context.Context) error {
	if err := c.plan(ctx); err != nil {
		return err
	}

	c.show()
	c.noteKernelExposure()
	c.noteLiveDirectories()
	c.checkDistance(ctx)
	if err := c.checkOpenPorts(ctx); err != nil {
		return err
	}

	c.onlyCompletes = c.onlyCompletes || c.changesNothing()
	if proceed, err := c.confirm(c.app, c.risks); !proceed {
		return err
	}

	if err := c.checkWithheld(ctx); err != nil {
		return err
	}
	if err := checkWitnessChange(ctx, c); err != nil {
		return err
	}

	// Removing a key is a change of its own, which begins with the saved file.
	defer c.removeLinkKeys(ctx)
	if err := c.execute(ctx); err != nil {
		return err
	}
	return c.reportMissed()
}

// changesNothing reports whether the hosts and their copy of the cluster file are already as the command would leave them.
func (c *change) changesNothing() bool {
	hasSteps := c.prepare != nil || c.onceAgreed != nil
	differs := slices.ContainsFunc(c.differences(), func(d difference) bool { return len(d.Changes) > 0 })
	return !hasSteps && !differs && len(c.secrets) == 0 && c.file.String() == c.applied.String()
}

// reportMissed returns an error if the command has left out something that it was asked to do.
func (c *change) reportMissed() error {
	if len(c.missed) == 0 {
		return nil
	}

	lines := append(c.missed, "  When that is corrected, run `colloid cluster apply`.")
	// The policy of a host that was not reached may have a line that the cluster file lacks.
	mayHaveLines := c.roster.removesLines || c.roster.dismissed.Name != ""
	keepsLines := mayHaveLines && len(c.planned()) < len(c.file.Hosts)
	if keepsLines {
		lines = append(lines, "  Until then, the removed key can still run commands and read secrets on a host that was not reached, if it has an operator line there.")
	}
	if !c.toleratesMissed || keepsLines {
		return &exit.Error{Code: exit.Failed, Lines: lines}
	}

	for _, line := range lines {
		if !output.IsDetail(line) {
			line = "warning: " + line
		}
		c.app.Talk("%s", line)
	}
	return nil
}

// planned returns the hosts that the change reaches, in the order of the file.
func (c *change) planned() []*plannedHost {
	var all []*plannedHost
	for _, entry := range c.file.Hosts {
		h := c.hosts[entry]
		if h != nil && h.entry == entry {
			all = append(all, h)
		}
	}
	return all
}

func (c *change) execute(ctx context.Context) error {
	for _, h := range c.planned() {
		if err := h.provideRestic(ctx); err != nil {
			return err
		}
	}

	// The context and the hosts' copies list a member until it has gone, so that a repeated command finds it.
	for _, r := range c.removals {
		keys := security.LinkKeysOf(c.seed.session, c.seed.status, r.cell.ID)
		if err := c.remove(ctx, r); err != nil {
			return err
		}
		c.linkKeys = append(c.linkKeys, keys)
	}

	if c.prepare != nil {
		if err := c.prepare(); err != nil {
			return err
		}
	}

	// A cluster that does not exist yet leaves no file behind if its first host cannot be installed.
	if c.file.Cluster != "" {
		if err := c.save(); err != nil {
			return err
		}
	}
	if err := c.publishRoster(); err != nil {
		return err
	}

	failures, err := executeOnAll(ctx, c)
	if err != nil {
		return err
	}

	lines, err := failures.withdraw(c)
	if err == nil {
		err = c.writeRecords(ctx) // each host that has joined has changed the file again
	}
	if len(lines) == 0 {
		return err
	}
	if err != nil {
		lines = append(lines, err.Error())
	}
	return &exit.Error{Code: exit.Failed, Lines: lines}
}

// joinFailures says why some new hosts could not become members.
type joinFailures map[*plannedHost]error

// executeOnAll goes on without the new hosts that cannot become members.
func executeOnAll(ctx context.Context, c *change) (joinFailures, error) {
	failures := joinFailures{}
	for queue := c.planned(); len(queue) > 0; queue = queue[1:] {
		h := queue[0]
		isJoining := h.entry.Cell == "" && c.hasMembers()
		isChanged := len(h.differences()) > 0
		err := c.executeOn(ctx, h)
		if err == nil && isChanged {
			c.app.Result.Add(client.KindHost, h.destination.String(), "updated")
		}

		staysOutside := isJoining && h.entry.Cell == ""
		switch {
		case err != nil && staysOutside && ctx.Err() == nil:
			failures[h] = err
		case err != nil:
			return nil, err
		case isJoining:
			// The new member may be the one that the others can reach.
			for _, other := range c.planned() {
				if errors.Is(failures[other], errNoPath) {
					delete(failures, other)
					queue = append(queue, other)
				}
			}
		}
	}

	return failures, nil
}

// withdraw ends the change for the hosts that have failed, and takes those out of the file that it has put there. It
// returns the lines of the error.
func (failures joinFailures) withdraw(c *change) (lines []string, err error) {
	before := len(c.file.Hosts)
	for _, h := range c.planned() {
		if failures[h] == nil {
			continue
		}

		lines = append(lines, failures[h].Error())
		if h.isAdded && !h.hasEntered {
			c.file.Hosts = slices.DeleteFunc(c.file.Hosts, func(entry *clusterfile.Host) bool { return entry == h.entry })
			lines = append(lines, fmt.Sprintf("%s was not added to the cluster", h.destination))
		}
		h.entry = nil
	}

	if len(c.file.Hosts) == before {
		return lines, nil
	}
	return lines, c.save()
}

func (c *change) writeRecords(ctx context.Context) error {
	for _, h := range c.planned() {
		if err := h.writeRecord(ctx, c.file); err != nil {
			return err
		}
		if err := h.writeRevision(ctx, c.file); err != nil {
			return err
		}
	}
	return nil
}

func (c *change) executeOn(ctx context.Context, h *plannedHost) error {
	step := c.update
	if h.entry.Cell == "" {
		step = c.setUp
	}
	if err := step(ctx, h); err != nil {
		return err
	}

	if len(h.labels) > 0 {
		if err := c.seed.session.SetLabels(h.entry.Cell, h.labels); err != nil {
			return err
		}
	}

	// The other members follow at once unless a host is being installed, so they lag only after an interrupt.
	isInstalling := slices.ContainsFunc(c.planned(), func(other *plannedHost) bool { return other.entry.Cell == "" })
	if err := h.writeRecord(ctx, c.file); err != nil || isInstalling {
		return err
	}
	return h.writeRevision(ctx, c.file)
}

// update writes the policy of a member.
func (c *change) update(ctx context.Context, h *plannedHost) error {
	if err := h.writeFiles(ctx, h.files); err != nil {
		return err
	}
	if h.status == nil || h.pinnedRoot() == c.file.Root {
		return nil
	}

	session, _, err := h.connect()
	if err != nil {
		return err
	}
	defer session.Close()

	return h.awaitRoster(ctx, session, c.file.Root)
}

// save stores the new keys and secrets, the file and the context, in that order. A file that differs from the hosts'
// copy gets a new revision.
func (c *change) save() error {
	if c.newRoot != nil {
		if err := security.SaveRootKey(c.app, c.newRoot); err != nil {
			return err
		}
		c.newRoot = nil
	}
	if err := saveSecrets(c.app, c.secrets); err != nil {
		return err
	}

	if c.file.String() != c.applied.String() {
		c.file.Revision = c.file.Revision.Next()
	}

	// A command may undo an edit that no host has seen, so the hosts' copy does not tell whether the file has changed.
	stored, err := clusterfile.Read(c.path)
	if err != nil || stored.String() != c.file.String() {
		if err := c.file.Write(c.path); err != nil {
			return exit.Errorf(exit.Failed, "save the cluster file: %w", err)
		}
	}

	isNew := c.target.Cluster != c.file.Cluster
	c.target.Follow(c.file, c.path)
	return c.app.UpdateContexts(func(contexts *client.Contexts) error {
		if isNew || contexts.All[c.target.Name] == nil {
			contexts.Current = c.target.Name
		}
		contexts.All[c.target.Name] = c.target
		return nil
	})
}
