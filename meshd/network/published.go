package network

import (
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/bpfpb"
	"colloid.net/meshd/store/schema"
)

// Publication tells runnerd which ports to publish although no instance may run here. runnerd checks them against host
// policy and holds them, and bpfd chooses their backends.
type Publication struct {
	// HasNetwork is set if this cell has the cluster network. Otherwise every port behaves as with mode=host.
	HasNetwork bool
	Workloads  []Publisher // in name order
}

// Publisher is a workload with ports that every cell publishes.
type Publisher struct {
	Key  string
	Spec *workload.Spec
}

// portClaims decides which workloads get their ports. `colloid apply` refuses a second claimant, but a partition or
// simultaneous writes can produce one. Then the lower name wins, and the other workload publishes none of its ports.
type portClaims struct {
	isStale bool
	sent    *Publication
	rivals  map[string]string // the winner by loser
}

// specChanged notes a change of a service, either version of which may be nil.
func (p *portClaims) specChanged(before, after *service) {
	had, has := before.hasClusterPorts(), after.hasClusterPorts()
	if had != has || (has && before.spec != after.spec) {
		p.isStale = true
	}
}

func (s *service) hasClusterPorts() bool {
	return s != nil && !s.isDeleted && slices.ContainsFunc(s.spec.Ports, s.spec.IsOnEveryCell)
}

// publishPorts settles the claims and hands them to runnerd, if they may have changed.
func (c *Controller) publishPorts() {
	p := &c.ports
	if p.sent != nil && !p.isStale && p.sent.HasNetwork == c.up() {
		return
	}

	p.isStale = false
	p.rivals = map[string]string{}
	p.sent = &Publication{HasNetwork: c.up()}
	claimants := map[uint16][]*service{} // by port number, to avoid comparing all pairs of services

	for _, s := range c.services {
		if !c.up() || !s.hasClusterPorts() {
			continue
		}

		ports := s.spec.ClusterPorts()
		if rival := findRival(claimants, ports); rival != nil {
			p.rivals[s.name] = rival.name
		} else {
			for _, port := range ports {
				claimants[port.Host] = append(claimants[port.Host], s)
			}
			p.sent.Workloads = append(p.sent.Workloads, Publisher{s.key, s.spec})
		}

		s.sent = nil // its message for bpfd depends on whether it has won
	}

	if c.config.Publish != nil {
		c.config.Publish(*p.sent)
	}
}

// findRival returns a service that has already claimed one of the ports, or nil.
func findRival(claimants map[uint16][]*service, ports []workload.Port) *service {
	for _, port := range ports {
		for _, other := range claimants[port.Host] {
			if slices.ContainsFunc(other.spec.Ports, func(p workload.Port) bool { return other.spec.IsOnEveryCell(p) && p.Collides(port) }) {
				return other
			}
		}
	}
	return nil
}

// publishedPorts returns the ports of a service for bpfd, with the instances of other revisions that serve them on
// another port or not at all. A service that lost its ports to a rival has none.
func (c *Controller) publishedPorts(s *service) (list []*bpfpb.PublishedPort) {
	if !s.hasClusterPorts() || c.ports.rivals[s.name] != "" {
		return nil
	}

	for _, port := range s.spec.ClusterPorts() {
		m := &bpfpb.PublishedPort{
			Address: port.Address.AsSlice(), Port: uint32(port.Host), Udp: port.Protocol == workload.UDP, Target: uint32(port.Container),
		}
		for _, i := range s.instances {
			if target := publishedTarget(i.spec, s.spec, port); target == 0 {
				m.Excluded = append(m.Excluded, i.address)
			} else if target != port.Container {
				m.OtherTargets = append(m.OtherTargets, &bpfpb.Target{Instance: i.address, Port: uint32(target)})
			}
		}

		list = append(list, m)
	}

	return list
}

// publishedTarget returns the port on which a running revision serves a single published port of the desired one. It
// returns 0 if that revision did not publish it as widely: the update that opens a port may also add its password.
func publishedTarget(running, desired *workload.Spec, port workload.Port) uint16 {
	if running == desired {
		return port.Container
	}

	// Find the container port: the one that the running revision maps the same host port to, or else its counterpart of
	// the desired container port.
	target := portIn(running, desired, port.Container, port.Protocol)
	if at := slices.IndexFunc(running.Ports, port.Collides); at >= 0 {
		old := running.Ports[at]
		offsetInRange := port.Host - old.Host
		target = old.Container + offsetInRange
	}

	// Check that the running revision has published that container port too.
	for _, old := range running.Ports {
		isPublished := old.Host != 0
		hasTarget := old.Protocol == port.Protocol && old.Container <= target && target <= old.Container+old.Following
		onAllAddresses := !old.Address.IsValid()
		isAsWide := onAllAddresses || old.Address == port.Address || port.Address.IsLoopback()
		if isPublished && hasTarget && isAsWide {
			return target
		}
	}

	return 0
}

func (p *portClaims) alarms(page []api.WorkloadStatus, raise func(api.Alarm)) {
	for i := range page {
		name := schema.WorkloadName(page[i].Key)
		if winner := p.rivals[name]; winner != "" {
			raise(api.AlarmPortUnpublished.Critical(
				"the ports of "+name+" are not published, because "+winner+" claims one of them too",
				"change the port of one of the two workloads").ForWorkload(page[i].Key))
		}
	}
}
