// Package balancer forwards the traffic of VIPs to backends. It trusts its input.
//
// A VIP is never an address of the host, so the host's own services are not reachable through it. Every gateway
// forwards every VIP all the time, and gwd only decides which gateway attracts the packets.
package balancer

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"colloid.net/bpfd/datapath"
	"colloid.net/bpfd/tunnel"
	"colloid.net/internal/background"
	"colloid.net/internal/hostnet/dnat"
	"colloid.net/internal/hostnet/nft"
	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
)

// frontend is one port of a VIP.
type frontend struct {
	netip.AddrPort
	protocol uint8
	active   bool
	source   netip.Addr // this host's address in the cluster network
	backends []backend
	tunneled bool       // path=tunnel or path=dsr
	gateway  netip.Addr // tunnel address for replies
}

type backend struct {
	datapath.Backend
	address netip.Addr
	port    uint16
	local   bool
}

// plan is everything that determines the kernel's state.
type plan struct {
	interfaces []string
	frontends  []frontend

	device     int // index of the VXLAN interface, or 0 if nothing is tunneled
	mtu        int
	local      netip.Addr   // this cell's tunnel address
	members    []netip.Addr // those of the other cells
	cell       uint32       // this cell's subnet
	containers netip.Prefix // the same, in the family of local
}

// Host describes this host.
type Host struct {
	Interfaces []string     // on which clients arrive
	Addresses  []netip.Addr // the stable ones of those interfaces
	MTU        int          // of the network between cells
	XDP        bool
}

// Balancer programs the kernel.
type Balancer struct {
	Directory string // where the flow table is saved
	Writer    *background.Writer

	forgetFailure error
	unforgotten   dnat.Translations // removed backends whose connections are still to be deleted

	plan    plan
	applied bool
	rules   nft.Installed

	total     Counters
	collected map[string]expr.Counter // the part of the rules' counters that is in total

	datapath      *datapath.Datapath
	degraded      error // why there is no tunnel
	xdpFailure    error
	failed, saved time.Time
}

func newFrontend(c tunnel.Config, v *bpfpb.VIP, own []netip.Addr, routes map[netip.Addr]datapath.Route) frontend {
	vip, gateway := netip.MustParseAddr(v.Address), clusternet.Gateway(c.Subnet)
	addressOf := clusternet.Addr
	if vip.Is6() {
		addressOf = c.Range.Addr6
	}

	f := frontend{
		AddrPort: netip.AddrPortFrom(vip, uint16(v.Port)), protocol: unix.IPPROTO_TCP,
		active: v.Active, source: addressOf(gateway),
	}

	f.tunneled, f.gateway = v.Tunneled, tunnelAddress(c, v, v.Gateway)
	if v.Udp {
		f.protocol = unix.IPPROTO_UDP
	}

	service := find(c.Services, func(s *bpfpb.Service) bool { return s.Address == v.Service })
	targets := map[uint32]uint32{}
	for _, t := range v.OtherTargets {
		targets[t.Instance] = t.Port
	}

	for _, instance := range slices.Compact(slices.Sorted(slices.Values(service.GetInstances()))) {
		b := backend{address: addressOf(instance), local: clusternet.SubnetOf(instance) == c.Subnet}
		b.port = uint16(cmp.Or(targets[instance], v.Target))
		b.ID, b.Ready = instance, slices.Contains(service.Backends, instance)
		b.Tunnel = tunnelAddress(c, v, clusternet.SubnetOf(instance))
		peer := find(c.Peers, func(p *bpfpb.Peer) bool { return p.Subnet == clusternet.SubnetOf(instance) })
		b.Route, b.Dead = routes[b.Tunnel], peer.GetDead()

		// A process listens on the cell's address. For the other family, it must listen on all addresses.
		i := slices.IndexFunc(own, func(a netip.Addr) bool { return a.BitLen() == vip.BitLen() })
		if instance == gateway && i >= 0 {
			b.address = own[i]
		}
		if vip.Is4() || peer == nil || peer.Ipv6 {
			f.backends = append(f.backends, b)
		}
	}

	return f
}

// tunnelAddress returns where a peer accepts a VIP's packets, if it does.
func tunnelAddress(c tunnel.Config, v *bpfpb.VIP, subnet uint32) netip.Addr {
	endpoint, _ := netip.ParseAddrPort(find(c.Peers, func(p *bpfpb.Peer) bool { return p.Subnet == subnet }).GetEndpoint())
	local, _ := netip.ParseAddr(c.Address)
	if endpoint.Addr().BitLen() != local.BitLen() || !slices.Contains(v.TunnelPeers, subnet) {
		return netip.Addr{}
	}
	return endpoint.Addr()
}

func find[T any](list []*T, match func(*T) bool) *T {
	if i := slices.IndexFunc(list, match); i >= 0 {
		return list[i]
	}
	return nil
}

// Apply forwards the VIPs of c. It also restores rules and programs that were deleted.
func (b *Balancer) Apply(c tunnel.Config, host Host) error {
	next := plan{interfaces: host.Interfaces, mtu: host.MTU, cell: c.Subnet, containers: clusternet.Prefix(c.Subnet)}
	next.local, _ = netip.ParseAddr(c.Address)
	if next.local.Is6() {
		next.containers = c.Range.Prefix6(next.containers)
	}

	for _, v := range c.Vips {
		for _, subnet := range v.TunnelPeers {
			if a := tunnelAddress(c, v, subnet); a.IsValid() && !slices.Contains(next.members, a) {
				next.members = append(next.members, a)
			}
		}
	}

	var routes map[netip.Addr]datapath.Route
	var xdp []string
	if host.XDP {
		routes, xdp = datapath.Routes(next.local, next.members), host.Interfaces
	}

	for _, v := range c.Vips {
		next.frontends = append(next.frontends, newFrontend(c, v, append([]netip.Addr{next.local}, host.Addresses...), routes))
	}

	b.prepareTunnel(&next)
	lost, _ := b.rules.Lost()
	if lost {
		b.rules = nil
	}

	changed := !b.applied || lost || !reflect.DeepEqual(next, b.plan)
	if changed {
		if err := b.install(next); err != nil {
			b.applied = false
			return err
		}
		b.noteRemoved(b.plan, next)
		b.plan, b.applied = next, true
	}
	defer b.forget()

	b.xdpFailure = nil
	if next.device != 0 {
		b.degraded = b.applyTunnel(changed)
		if b.degraded != nil {
			b.failed = time.Now()
			return b.Apply(c, host) // without the tunnel
		}
		b.xdpFailure = b.datapath.AttachXDP(xdp)
	}

	return nil
}

func (b *Balancer) install(p plan) error {
	if len(p.frontends) == 0 {
		return b.Remove()
	}

	b.Counters()
	if p.device == 0 {
		if err := b.removeTunnel(); err != nil {
			return err
		}
	}

	rules, err := installRules(p, b.rules)
	if err != nil {
		return fmt.Errorf("install nftables table %s: %w", tableName, err)
	}

	b.rules = rules

	// A counter that the new rules have kept goes on from where it was collected. The others begin at zero.
	current := rules.Counters()
	maps.DeleteFunc(b.collected, func(name string, last expr.Counter) bool { return current[name].Packets < last.Packets })
	if b.collected == nil {
		b.collected = map[string]expr.Counter{}
	}

	return nil
}

// Remove stops all forwarding.
func (b *Balancer) Remove() error {
	b.applied, b.rules, b.total = false, nil, Counters{}
	return errors.Join(b.removeTunnel(), nft.RemoveTable(nftables.TableFamilyINet, tableName))
}

func (f frontend) key() dnat.Frontend {
	return dnat.Frontend{Address: f.Addr(), Port: f.Port(), UDP: f.protocol == unix.IPPROTO_UDP}
}

func (p plan) translations() dnat.Translations {
	all := dnat.Translations{}
	for _, f := range p.frontends {
		for _, b := range f.backends {
			all[dnat.Translation{Frontend: f.key(), Backend: b.address}] = true
			if b.ID == clusternet.Gateway(p.cell) {
				// A process is reached here until the host has an address of the VIP's family, and stays reachable.
				all[dnat.Translation{Frontend: f.key(), Backend: f.source}] = true
			}
		}
	}

	return all
}

// noteRemoved updates the backends that forget has to deal with.
func (b *Balancer) noteRemoved(before, after plan) {
	gone := before.translations()
	maps.Copy(gone, b.unforgotten)
	for t := range after.translations() {
		delete(gone, t)
	}
	b.unforgotten = gone
}

// forget deletes the connections to removed backends. After a failure, the next Apply tries again.
func (b *Balancer) forget() {
	b.forgetFailure = dnat.Forget(b.unforgotten)
	if b.forgetFailure == nil {
		b.unforgotten = nil
	}
}

// ForgetFailure returns why connections still lead to removed backends, or nil.
func (b *Balancer) ForgetFailure() error { return b.forgetFailure }
