package provision

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/clusterfile"
	"colloid.net/cli/exit"
	"colloid.net/cli/firewall"
	"colloid.net/internal/workload"
	"colloid.net/internal/workload/syntax"
)

// deployedSpecs returns the cluster's workloads, by key. A cluster that does not exist yet has none.
func (c *change) deployedSpecs() (map[string]*workload.Spec, error) {
	if c.seed == nil {
		return nil, nil
	}

	stored, err := c.seed.session.Workloads()
	if err != nil {
		return nil, err
	}

	specs := map[string]*workload.Spec{}
	for _, held := range stored {
		for _, v := range client.LiveValues(held) {
			if spec, err := workload.Decode(v.Value); err == nil {
				specs[held.Key] = spec
			}
		}
	}
	return specs, nil
}

// exposure returns the lines of a plan that say what a new host of an existing cluster reveals. The operator may have published
// a port while every host was behind a router, and now adds one with a public address.
func (c *change) exposure() ([]string, error) {
	specs, err := c.deployedSpecs()
	return describeExposure(specs), err
}

func describeExposure(specs map[string]*workload.Spec) []string {
	if len(specs) == 0 {
		return nil
	}

	lines := []string{"give this host the secrets of all workloads, and let it store their volumes unencrypted"}
	for _, key := range slices.Sorted(maps.Keys(specs)) {
		var open, local []string
		for _, port := range specs[key].Ports {
			switch {
			case firewall.IsOnAllAddresses(port):
				open = append(open, port.String())
			case port.Address.IsLoopback():
				local = append(local, port.String())
			}
		}

		if len(open) > 0 {
			lines = append(lines, fmt.Sprintf("OPEN port %s of %s on all its addresses, where no other host's firewall protects it",
				strings.Join(open, ", "), client.NameOf(key)))
		}
		if len(local) > 0 {
			lines = append(lines, fmt.Sprintf("open port %s of %s to this host's users and programs", strings.Join(local, ", "), client.NameOf(key)))
		}
	}

	return lines
}

// registerOpenPorts makes a command refuse a new host that would open ports.
func (o *options) registerOpenPorts(a *client.App, command *cobra.Command) {
	o.guardsPorts = true
	a.RegisterAccept(command, accept.OpenPorts)
}

// checkOpenPorts refuses a new host while a port may be private only because of the present hosts' firewalls or routers. It
// probes nothing, because the operator's machine may be among the clients that a firewall admits.
func (c *change) checkOpenPorts(ctx context.Context) error {
	// The cluster's ports have been open at the address of a host that is set up again.
	isNew := func(h *plannedHost) bool { return h.entry.Cell == "" && c.applied.Host(h.entry.Destination) == nil }
	mayRefuse := c.guardsPorts && !c.dryRun && !c.app.Accepted.Has(accept.OpenPorts)
	if !mayRefuse || !slices.ContainsFunc(c.planned(), isNew) {
		return nil
	}

	specs, err := c.deployedSpecs()
	if err != nil {
		return exit.Wrap("list the ports that a new host would open", err)
	}

	var problems []string
	for _, refusal := range c.app.Unaccepted(openPortRefusals(specs, sync.OnceValue(func() []*firewall.Rules { return c.readFirewalls(ctx) }))) {
		problems = append(problems, refusal.String())
	}
	if len(problems) > 0 {
		return unchanged(problems...)
	}
	return nil
}

// readFirewalls returns the rules of the members. Rules that cannot be read list no port, which errs on the safe side.
func (c *change) readFirewalls(ctx context.Context) (all []*firewall.Rules) {
	for _, h := range c.planned() {
		if h.entry.Cell == "" {
			continue
		}

		text, err := h.run(ctx, nil, firewall.Script)
		if err != nil {
			h.say("warning: cannot read the firewall: %v", err)
			continue
		}
		all = append(all, firewall.Parse(text))
	}
	return all
}

// openPortRefusals calls firewalls only if a port is in question.
func openPortRefusals(specs map[string]*workload.Spec, firewalls func() []*firewall.Rules) (refusals []accept.Refusal) {
	for _, key := range slices.Sorted(maps.Keys(specs)) {
		for _, port := range specs[key].Ports {
			if !firewall.MayBePrivate(port, firewalls) {
				continue
			}

			refusals = append(refusals, accept.Refusal{
				Kind: accept.OpenPorts, Object: port.HostString(),
				Cause:  fmt.Sprintf("a new host would publish port %s of %s on all its addresses, and no other host's firewall protects it there", port, client.NameOf(key)),
				Remedy: "To keep a port private, publish it on 127.0.0.1 or on one host's address, or first give the new host the same firewall.",
			})
		}
	}
	return refusals
}

// credentialFiles returns the paths of the host's files that hold a credential of the cluster.
func (h *plannedHost) credentialFiles() (files []string) {
	for _, policy := range clusterfile.PolicyNames {
		f := h.policyFile(policy)
		hasSecret := func(s statement) bool {
			_, isSecret := clusterfile.Redact(policy, s.text)
			return isSecret
		}
		if slices.ContainsFunc(f.statements(), hasSecret) {
			files = append(files, f.path())
		}
	}

	return append(files, recordPath, loginsPath)
}

// keyFiles returns the files that the operator has put on the host for its backups and its certificates. They may have other
// uses there, or no other copy, so a removal names them and does not delete them.
func (h *plannedHost) keyFiles() (files []string) {
	for _, policy := range []string{"backup", "edged"} {
		statements, _ := syntax.Parse(policy, []byte(h.policyFile(policy).old)) // an invalid policy names none
		files = append(files, namedFiles(policy, statements)...)
	}
	return files
}
