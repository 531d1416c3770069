package provision

import (
	"context"
	"fmt"
	"slices"

	"colloid.net/cli/client/ssh"
	"colloid.net/cli/clusterfile"
	"colloid.net/cli/exit"
)

// Anyone who can propose a change of the cluster file can add a host to it, or point an entry at another machine. Such
// a host is inspected, but gets no secret and has no say until the operator has confirmed it.

func isSameHost(a, b ssh.Destination) bool { return a.Host == b.Host && a.Port == b.Port }

func (c *change) wasInContext(entry *clusterfile.Host) bool {
	for destination := range c.known {
		if isSameHost(destination, entry.Destination) {
			return true
		}
	}
	return false
}

// isKnown reports whether an operator has accepted a host before: on this machine, or in a change that a host of this
// machine's context has recorded.
func (c *change) isKnown(entry *clusterfile.Host) bool {
	vouches := func(other *clusterfile.Host) bool {
		h := c.hosts[other]
		return h != nil && c.wasInContext(other) && h.record.file.Cluster == c.file.Cluster && h.record.file.Host(entry.Destination) != nil
	}
	return c.wasInContext(entry) || slices.ContainsFunc(c.file.Hosts, vouches)
}

func isAmong(entry *clusterfile.Host, destinations []ssh.Destination) bool {
	return slices.ContainsFunc(destinations, func(d ssh.Destination) bool { return isSameHost(d, entry.Destination) })
}

// noteNewHost asks for confirmation of a host that only the file names.
func (c *change) noteNewHost(entry *clusterfile.Host) {
	if !isAmong(entry, c.named) && !c.isKnown(entry) {
		c.risks = append(c.risks, fmt.Sprintf("%s is new in the cluster file, and gets the cluster's secrets", entry.Destination))
	}
}

// withholds reports whether a planned file must stay on this machine while the change is only being shown.
func (c *change) withholds(h *plannedHost, f *file) bool {
	return f.addsSecret && (c.dryRun || !c.isKnown(h.entry))
}

// checkFiles has a host check some of its planned files.
func (h *plannedHost) checkFiles(ctx context.Context, isSelected func(*file) bool) error {
	files := slices.DeleteFunc(slices.Clone(h.files), func(f *file) bool { return !isSelected(f) })
	if err := h.checkNamedFiles(ctx, files); err != nil {
		return err
	}
	if h.release != nil { // it has no parser yet
		return nil
	}

	for _, f := range files {
		if h.needsRestic(f) { // see provideRestic
			continue
		}
		if err := f.check(ctx); err != nil {
			return &exit.Error{Code: exit.Failed, Lines: append([]string{err.Error()}, f.replacementHints()...)}
		}
	}
	return nil
}

// checkWithheld makes the checks that had to wait for the confirmation.
func (c *change) checkWithheld(ctx context.Context) error {
	for _, h := range c.planned() {
		if err := h.checkFiles(ctx, func(f *file) bool { return c.withholds(h, f) }); err != nil {
			return unchanged(err.Error())
		}
	}
	return nil
}
