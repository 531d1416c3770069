package network

import (
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/bpfpb"
	"colloid.net/meshd/store/schema"
)

// Publication tells runnerd which ports to publish although no instance may run here. runnerd checks them against host
// policy and holds them unless their workload is stopped, and bpfd chooses their backends.
type Publication struct {
	// HasNetwork is set if this cell has the cluster network. Otherwise every port behaves as with mode=host.
	HasNetwork bool
	Workloads  []Publisher // in name order, followed by earlier revisions that still run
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
	rivals  map[string]string           // the winner by loser
	kept    map[string][]*workload.Spec // by name: the earlier revisions whose ports are still published
}

// specChanged notes a change of a service, either version of which may be nil.
func (p *portClaims) specChanged(before, after *service) {
	had, has := before.hasClusterPorts(), after.hasClusterPorts()
	if had != has || (has && before.spec != after.spec) {
		p.isStale = true
	}
	if !slices.Equal(before.earlierPublishers(), after.earlierPublishers()) {
		p.isStale = true
	}
}

// earlierPublishers returns the running revisions that publish a port which the desired one does not. s may be nil.
func (s *service) earlierPublishers() (list []*workload.Spec) {
	if s == nil || s.isDeleted || s.isForEdges() {
		return nil
	}

	for _, i := range s.instances {
		if i.spec == s.spec || i.rank == onDeadCell || slices.Contains(list, i.spec) {
			continue
		}
		if len(portsBeyond(i.spec, s.spec.ClusterPorts())) > 0 {
			list = append(list, i.spec)
		}
	}

	return list
}

// portsBeyond returns the cluster ports of a spec that are not among the given ones, whatever their targets.
func portsBeyond(spec *workload.Spec, ports []workload.Port) []workload.Port {
	known := make(map[workload.Port]bool, len(ports))
	for _, port := range ports {
		port.Container = 0
		known[port] = true
	}

	return slices.DeleteFunc(spec.ClusterPorts(), func(port workload.Port) bool {
		port.Container = 0
		return known[port]
	})
}

// keepEarlier goes on publishing the ports of a service's earlier revisions, so that an update closes a port only once
// it has succeeded. The desired revisions of all workloads have made their claims before.
func (p *portClaims) keepEarlier(s *service, claimants map[uint16][]*service) {
	for _, spec := range s.earlierPublishers() {
		ports := portsBeyond(spec, s.spec.ClusterPorts())
		if p.rivals[s.name] != "" || findRival(claimants, ports) != nil {
			continue
		}

		for _, port := range ports {
			claimants[port.Host] = append(claimants[port.Host], &service{name: s.name, spec: spec})
		}

		p.kept[s.name] = append(p.kept[s.name], spec)
		p.sent.Workloads = append(p.sent.Workloads, Publisher{s.key, spec})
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

	keptBefore := p.kept
	p.kept = map[string][]*workload.Spec{}
	for _, s := range c.services {
		if c.up() {
			p.keepEarlier(s, claimants)
		}
		if !slices.Equal(p.kept[s.name], keptBefore[s.name]) {
			s.sent = nil
		}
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
	if s.hasClusterPorts() && c.ports.rivals[s.name] == "" {
		list = s.portMessages(s.spec, s.spec.ClusterPorts())
	}

	for _, spec := range c.ports.kept[s.name] {
		list = append(list, s.portMessages(spec, portsBeyond(spec, s.spec.ClusterPorts()))...)
	}

	return list
}

// portMessages describes some of the ports that one revision of the service publishes.
func (s *service) portMessages(spec *workload.Spec, ports []workload.Port) (list []*bpfpb.PublishedPort) {
	for _, port := range ports {
		m := &bpfpb.PublishedPort{
			Address: port.Address.AsSlice(), Port: uint32(port.Host), Udp: port.Protocol == workload.UDP, Target: uint32(port.Container),
		}
		for _, i := range s.instances {
			if target := publishedTarget(i.spec, spec, port); target == 0 {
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
		isAsWide := old.Covers(port) || port.Address.IsLoopback()
		if isPublished && hasTarget && isAsWide {
			return target
		}
	}

	return 0
}

// markClosingPorts marks the stopped workloads whose ports runnerd may still hold.
func (c *Controller) markClosingPorts(page []api.WorkloadStatus) {
	isPublishing := c.ports.isStale || (c.config.IsPublishing != nil && c.config.IsPublishing())
	for i := range page {
		name := schema.WorkloadName(page[i].Key)
		if _, spec := c.workloads.Named(name); spec == nil || spec.Replicas > 0 {
			continue
		}

		// An earlier revision keeps the ports that the stopped one lacks until it has exited.
		if s := c.service(name); s.hasClusterPorts() {
			keepsPorts := s.spec.Replicas > 0 || len(c.ports.kept[name]) > 0
			page[i].ClosesPorts = page[i].ClosesPorts || isPublishing || keepsPorts
		}
	}
}

func (p *portClaims) alarms(page []api.WorkloadStatus, raise func(api.Alarm)) {
	for i := range page {
		name := schema.WorkloadName(page[i].Key)
		if winner := p.rivals[name]; winner != "" {
			raise(api.AlarmPortUnpublished.Critical(
				"the ports of "+name+" are not published, because "+winner+" claims one of those ports too",
				"Change the port of one of the two workloads.").ForWorkload(page[i].Key))
		}
	}
}
