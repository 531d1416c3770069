package policy

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"

	"colloid.net/internal/hostaccess"
	"colloid.net/internal/workload"
	"colloid.net/runnerd/sandbox"
)

// Missing returns the needs of a container that the policy does not meet.
func (p *Policy) Missing(spec *workload.Spec) []hostaccess.Need {
	return slices.DeleteFunc(hostaccess.Needs(spec), p.allows)
}

func (p *Policy) allows(n hostaccess.Need) bool {
	c := &p.Containers
	switch n.Keyword {
	case hostaccess.Capability:
		return slices.Contains(sandbox.DefaultCapabilities, n.Name) || slices.Contains(c.Capabilities, n.Name)
	case hostaccess.Device:
		return slices.Contains(c.Devices, Device{Path: n.Name}) || slices.Contains(c.Devices, Device{n.Name, n.ReadOnly})
	case hostaccess.HostNetwork:
		return slices.Contains(c.HostNetworks, n.Name)
	case hostaccess.Path:
		_, found := c.PathGrant(n.Project, n.Name, n.ReadOnly)
		return found
	case hostaccess.PortMin:
		return n.Port >= p.PortMin
	case hostaccess.Share:
		return slices.Contains(c.Shares, n.Name)
	case hostaccess.Sysctl:
		matches := func(pattern string) bool { ok, _ := filepath.Match(pattern, n.Name); return ok }
		return workload.NamespacedSysctl(n.Name) && slices.ContainsFunc(slices.Concat(safeSysctls, c.Sysctls), matches)
	}

	return false
}

// checkNeeds returns an error for the first need of a container that the policy does not meet.
func (p *Policy) checkNeeds(spec *workload.Spec) error {
	for _, name := range spec.Container.CapAdd {
		if err := sandbox.CheckCapability(name); err != nil {
			return err
		}
	}

	missing := p.Missing(spec)
	if len(missing) == 0 {
		return nil
	}

	n := missing[0]
	remedy := cmp.Or(n.Danger(), Advice("%s", n.Statement()))
	switch n.Keyword {
	case hostaccess.PortMin:
		return fmt.Errorf("port %d is below port_min %d of the host's policy: %s", n.Port, p.PortMin, remedy)
	case hostaccess.HostNetwork:
		return fmt.Errorf("host policy does not allow the host's network: %s", remedy)
	}
	return fmt.Errorf("host policy does not allow this %s: %s", n.Keyword, remedy)
}
