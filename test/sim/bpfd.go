package sim

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
	"colloid.net/meshd/clock"
	clusternetwork "colloid.net/meshd/network"
)

// bpfd models the network helper and the kernel state that outlives meshd.
type bpfd struct {
	node      *Node
	applied   *bpfpb.Network
	routes    []string
	addresses []string

	// delay is how long a configuration takes to be applied.
	delay    time.Duration
	messages int // so far; only the last one is acknowledged

	isAbsent bool // from the next start of meshd, as on a host without root
}

// start returns the controller's configuration for one run of meshd.
func (b *bpfd) start(n *Node) clusternetwork.Config {
	b.node = n
	if n.world.options.NetworkRange == "" || b.isAbsent {
		return clusternetwork.Config{}
	}
	n.world.After(time.Millisecond, b.report)
	return clusternetwork.Config{Configure: b.configure, Publish: n.host.publish, Port: 1}
}

func (b *bpfd) configure(n *bpfpb.Network) {
	b.messages++
	if b.delay == 0 {
		b.apply(n)
		b.node.assembly.Network.Configured()
		return
	}

	number := b.messages
	b.node.world.After(b.delay, func() {
		b.apply(n)
		if number == b.messages {
			b.event((*clusternetwork.Controller).Configured)
		}
	})
}

func (b *bpfd) apply(n *bpfpb.Network) {
	if n.Subnet != b.applied.GetSubnet() {
		b.node.world.After(time.Millisecond, func() {
			b.report()
			for _, i := range b.node.host.sorted() {
				b.node.host.report(i) // with its new address
			}
		})
	}

	b.applied = n
}

func (b *bpfd) report() {
	host := &bpfpb.Host{
		Tunnel: clusternet.WireGuard, PublicKey: fmt.Appendf(nil, "%32d", b.node.Index), Ipv6: true, Mtu: 1500,
		RangeIpv4: b.node.world.options.NetworkRange, RangeIpv6: clusternet.Default.IPv6.String(), Routes: b.routes,
		Addresses: b.addresses,
	}
	if b.applied != nil {
		host.Driver, host.Subnet = "kernel", b.applied.Subnet
	}
	b.event(func(c *clusternetwork.Controller) { c.HostChanged(host) })
}

func (b *bpfd) event(f func(*clusternetwork.Controller)) {
	b.node.input(func(now clock.Instant) { b.node.cell.Do(now, func() { f(b.node.assembly.Network) }) })
}

// address returns an instance's container address, which is invalid without the cluster network.
func (b *bpfd) address(i *instance) netip.Addr {
	if b.applied == nil {
		return netip.Addr{}
	}
	return clusternet.Addr(b.applied.Subnet + 2 + i.pid%250)
}

// hasBackend reports whether the machine leads new connections to an instance's address.
func (b *bpfd) hasBackend(address netip.Addr) bool {
	return slices.ContainsFunc(b.applied.GetServices(), func(s *bpfpb.Service) bool {
		return slices.Contains(s.Backends, clusternet.Number(address))
	})
}
