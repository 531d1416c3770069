package provision

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/clusterfile"
	"colloid.net/cli/exit"
	"colloid.net/internal/policyfile/applied"
	"colloid.net/ipc/api"
)

// plan compares the cluster with the file, and has the hosts check their new policy. It changes nothing.
func (c *change) plan(ctx context.Context) error {
	// Members and labels are signed, so they do not follow the word of hosts that disagree.
	if c.seed != nil && c.seed.disagreement != nil && !c.roster.isRecovery {
		c.missed = append(c.missed, "members and labels were left unchanged: "+c.seed.disagreement.Error())
	}

	c.dropDeparted()
	if _, err := clusterfile.Parse("the changed cluster file", c.file.String()); err != nil {
		return exit.Errorf(exit.Usage, "%w", err)
	}
	if err := c.inspectHosts(ctx); err != nil {
		return err
	}

	if err := c.planRoster(); err != nil {
		return err
	}
	if err := c.planLostKeys(); err != nil {
		return err
	}
	if err := c.planRemovals(ctx); err != nil {
		return err
	}

	var problems []string
	for _, entry := range c.file.Hosts {
		// A host that is down must not keep a change from the others. The command reports it at the end.
		reason := c.whyOutOfReach(entry)
		if reason != nil {
			c.missed = append(c.missed, reason.Error())
			continue
		}

		h := c.hosts[entry]
		h.entry = entry
		if err := c.planHost(ctx, h); err != nil {
			problems = append(problems, err.Error())
		}
	}

	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case len(problems) > 0:
		// One host's refusal stops the change on all of them, so that bad input leaves nothing half-applied.
		return unchanged(problems...)
	case len(c.planned()) == 0:
		return unchanged(append(c.missed, "  If all hosts are lost, use `colloid cluster rebuild`.")...)
	}
	return nil
}

// dropDeparted removes the hosts from the file whose cells were removed without it.
func (c *change) dropDeparted() {
	c.file.Hosts = slices.DeleteFunc(c.file.Hosts, func(entry *clusterfile.Host) bool {
		if !c.hasDeparted(entry) {
			return false
		}
		c.app.Talk("%s has left or was revoked, so it is removed from the cluster file", entry.Destination)
		return true
	})
}

// whyOutOfReach returns the reason why the change goes on without a host, or nil.
func (c *change) whyOutOfReach(entry *clusterfile.Host) error {
	h := c.hosts[entry]

	// A command for some hosts must not fail because of another that an earlier one could not set up.
	isWanted := isAmong(entry, c.named) || !c.toleratesMissed
	switch {
	case entry.Cell == "" && c.setsUpHosts && isWanted:
		return nil
	case entry.Cell == "":
		return fmt.Errorf("%s has not been set up", h.destination)
	case h.err != nil:
		return h.err
	case h.isCopy():
		return errCopy(entry.Destination, entry.Destination)
	case c.wasReinstalled(entry):
		return fmt.Errorf("%s no longer has cell %s, so it was probably reinstalled\n"+
			"  Set the host up again with `colloid cells replace`.\n"+
			"  If it was restored from an image, delete its cell line from the cluster file and run `colloid cluster apply` instead.",
			h.destination, entry.Cell)
	}
	return nil
}

// wasReinstalled reports whether another machine, or another installation, answers in place of a member.
func (c *change) wasReinstalled(entry *clusterfile.Host) bool {
	h := c.hosts[entry]
	if entry.Cell == "" || h == nil || h.err != nil {
		return false
	}
	return h.facts["installed"] == "" || (h.status != nil && !c.runsItsCell(entry))
}

func (c *change) planHost(ctx context.Context, h *plannedHost) error {
	if h.err != nil {
		return h.err
	}
	if h.isCopy() {
		return errCopy(c.file.Hosts[0].Destination, h.destination)
	}
	if err := c.checkSecrets(h); err != nil {
		return err
	}
	if err := c.planFiles(h); err != nil {
		return h.failure("plan its policy", err)
	}

	if h.entry.Cell == "" {
		if err := c.planSetUp(ctx, h); err != nil {
			return err
		}

		var err error
		h.exposed, err = c.exposure()
		if err != nil {
			return h.failure("list the ports that it would open", err)
		}
	}

	if h.entry.Cell == "" && c.hasMembers() {
		if err := h.warnOfMissingBackups(ctx, c.file.Statements(h.entry, "backup")); err != nil {
			return err
		}
	}

	c.noteNewHost(h.entry)
	c.planLabels(h)
	c.risks = append(c.risks, endedProtections(h.files)...)
	return h.checkFiles(ctx, func(f *file) bool { return !c.withholds(h, f) })
}

func (c *change) planFiles(h *plannedHost) error {
	h.files, h.secrets, h.digests = nil, map[string]string{}, map[string]string{}
	for _, policy := range h.policyNames() {
		f, err := c.planPolicy(h, policy)
		if err != nil {
			return err
		}
		h.files = append(h.files, f)
	}

	h.files = append(h.files, h.planLogins(c.file.Operators))
	return nil
}

// policyNames returns the policies that apply to the host. controld is a package of its own, and may be missing.
func (h *plannedHost) policyNames() []string {
	return slices.DeleteFunc(slices.Clone(clusterfile.PolicyNames), func(policy string) bool {
		return policy == "controld" && h.facts["controld"] == ""
	})
}

// wanted returns the statements that the file gives to one policy of a host, with their secrets.
func (c *change) wanted(h *plannedHost, policy string) ([]statement, error) {
	var all []statement
	for _, template := range c.file.Statements(h.entry, policy) {
		hasReference := false
		parsed, err := clusterfile.Expand(template, func(name string) string {
			h.secrets[name] = c.secretFor(h, name)
			hasReference = true
			return h.secrets[name]
		})
		if err != nil {
			return nil, err
		}

		s := newStatement(parsed)
		if hasReference {
			s.template = template
		}
		all = append(all, s)
	}
	return all, nil
}

func (c *change) planPolicy(h *plannedHost, policy string) (*file, error) {
	wanted, err := c.wanted(h, policy)
	if err != nil {
		return nil, err
	}

	f := h.policyFile(policy)
	managed := h.managed(h.entry.Cell, policy)
	err = f.remove(func(s statement) bool {
		isRequested := c.alsoRemoves != nil && c.alsoRemoves(h.entry, policy, s)
		switch {
		case hasText(wanted, s.text):
			return false
		case policy == "trust" && s.startsWith("root"):
			return c.replacesPin(h)
		case isRequested || slices.Contains(managed, s.text):
			// The file once had this statement, or the command names it. Any other was written by hand on the host.
			return true
		case c.isExact:
			c.risks = append(c.risks, fmt.Sprintf("this removes %q, which was written by hand on %s", f.withoutSecrets(s), h.destination))
		}
		return c.isExact
	})

	var exact []byte
	for _, s := range wanted {
		f.add(s)
		exact = fmt.Appendln(exact, s.text)
	}

	h.digests[f.path()] = applied.Digest(exact)
	return f, err
}

// replacesPin reports whether a host's pin gives way to the file's root key, which differs. No change unpins a host.
func (c *change) replacesPin(h *plannedHost) bool {
	if c.file.Root.IsZero() {
		return false
	}

	isCatchingUp := c.applied.Root == c.file.Root
	if !isCatchingUp && !c.roster.isRecovery {
		c.risks = append(c.risks, fmt.Sprintf("this replaces the root key of %s", h.destination))
	}
	return true
}

// planLabels sets the labels in the file, and removes those that it had. Other labels stay.
func (c *change) planLabels(h *plannedHost) {
	if h.entry.Cell == "" {
		h.labels = h.entry.Labels
		return
	}
	if !c.knowsMembers() || c.roster.isRecovery {
		return
	}

	h.labels = map[string]string{}
	current := c.seed.cell(h.entry.Cell).Labels
	recorded := h.recordedEntry(h.entry.Cell).Labels
	names := slices.AppendSeq(slices.Collect(maps.Keys(recorded)), maps.Keys(h.entry.Labels))
	for _, name := range names {
		wanted := h.entry.Labels[name]
		switch {
		case wanted == current[name]:
		case wanted != recorded[name]:
			h.labels[name] = wanted
		case c.isExact:
			h.labels[name] = wanted
			c.risks = append(c.risks, fmt.Sprintf("this undoes a change of the label %s of %s", name, h.destination))
		}
	}
}

// differences returns the lines that describe the changes of a host.
func (h *plannedHost) differences() []string {
	var lines []string
	if h.release != nil {
		lines = append(lines, fmt.Sprintf("install %s from %s", strings.Join(h.release.files, " and "), h.release.source))
	}
	if h.entry.Cell == "" && h.facts["uid"] != "0" {
		lines = append(lines, fmt.Sprintf("add user %s to the groups %s and %s", h.facts["user"], api.GroupRead, api.GroupWrite))
	}
	if h.entry.Cell == "" {
		lines = append(lines, "make this host a member of the cluster")
		lines = append(lines, h.exposed...)
	}
	for _, key := range h.adopted {
		lines = append(lines, "sign its workload "+key+", which already runs on the host")
	}

	for _, f := range h.files {
		if h.needsRestic(f) {
			lines = append(lines, "install restic")
		}
		lines = append(lines, f.differences()...)
	}

	for _, name := range slices.Sorted(maps.Keys(h.labels)) {
		if h.labels[name] == "" {
			lines = append(lines, "- label "+name)
		} else {
			lines = append(lines, "+ label "+name+"="+h.labels[name])
		}
	}
	return lines
}

// difference is one element of `colloid cluster diff -o json`.
type difference struct {
	Subject string   `json:"subject"` // a host, or "operators"
	Changes []string `json:"changes,omitempty"`
}

func (c *change) differences() []difference {
	var all []difference
	if lines := c.roster.differences(); len(lines) > 0 {
		all = append(all, difference{"operators", lines})
	}
	for _, h := range c.planned() {
		all = append(all, difference{h.destination.String(), h.differences()})
	}
	for _, r := range c.removals {
		all = append(all, r.difference())
	}
	return all
}

func (c *change) show() {
	if c.format == client.FormatJSON {
		_ = c.app.PrintJSON(c.differences()) // the writer records its error
		c.app.Output = c.app.Errors          // whatever follows is progress
		return
	}

	for _, d := range mergeEqual(c.differences()) {
		showDifference(c.app, d)
	}
}

// mergeEqual lists hosts that get the same changes under one heading.
func mergeEqual(all []difference) (merged []difference) {
	for _, d := range all {
		i := slices.IndexFunc(merged, func(other difference) bool { return slices.Equal(other.Changes, d.Changes) })
		if i < 0 || len(d.Changes) == 0 {
			merged = append(merged, d)
			continue
		}
		merged[i].Subject += ", " + d.Subject
	}
	return merged
}

// noteKernelExposure explains the risk of a new grant of synchronous volumes.
func (c *change) noteKernelExposure() {
	grants := func(f *file) bool { return slices.Contains(f.changes, "+ sync_volumes true") }
	if slices.ContainsFunc(c.planned(), func(h *plannedHost) bool { return slices.ContainsFunc(h.files, grants) }) {
		c.app.Talk("note: with sync_volumes, a host's kernel mounts ext4 images that other hosts have written.\n" +
			"  A compromised host could use that to attack the other hosts.\n" +
			"  To avoid this risk, use --no-sync-volumes. A failover then loses the writes since the last snapshot.")
	}
}

func showDifference(a *client.App, d difference) {
	if len(d.Changes) == 0 {
		a.Data("%s: unchanged", d.Subject)
		return
	}

	a.Data("%s:", d.Subject)
	for _, line := range d.Changes {
		a.Data("  %s", line)
	}
}
