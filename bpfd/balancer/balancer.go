// Package balancer forwards the traffic of VIPs to backends. It trusts its input.
//
// A VIP is never an address of the host, so the host's own services are not reachable through it. Every gateway
// forwards every VIP all the time, and gwd only decides which gateway attracts the packets.
package balancer

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"reflect"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"colloid.net/bpfd/datapath"
	"colloid.net/bpfd/tunnel"
	"colloid.net/internal/nft"
	"colloid.net/internal/sysctl"
	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
)

// frontend is one port of a VIP.
type frontend struct {
	netip.AddrPort
	protocol uint8
	target   uint16
	active   bool
	source   netip.Addr // replaces the client's address on the cluster network
	backends []backend
	tunneled bool       // path=tunnel or path=dsr
	gateway  netip.Addr // tunnel address for replies
}

type backend struct {
	datapath.Backend
	address netip.Addr
	local   bool
}

// plan is everything that determines the kernel's state.
type plan struct {
	interfaces []string
	frontends  []frontend

	device  int // index of the VXLAN interface, or 0 if nothing is tunneled
	mtu     int
	local   netip.Addr   // this cell's tunnel address
	members []netip.Addr // those of the other cells
	subnet  netip.Prefix
}

// Counters holds packet counts by VIP and name.
type Counters map[netip.Addr]map[string]uint64

func (c Counters) add(vip netip.Addr, name string, n uint64) {
	if c[vip] == nil {
		c[vip] = map[string]uint64{}
	}
	if n > 0 {
		c[vip][name] += n
	}
}

// Balancer programs the kernel.
type Balancer struct {
	Directory string // where the flow table is saved

	plan    plan
	applied bool
	rules   nft.Installed
	carried Counters // from replaced rules

	datapath      *datapath.Datapath
	degraded      error // why there is no tunnel
	failed, saved time.Time
}

func newFrontend(c tunnel.Config, v *bpfpb.VIP) frontend {
	vip, gateway := netip.MustParseAddr(v.Address), clusternet.Gateway(c.Subnet)
	addressOf := clusternet.Addr
	if vip.Is6() {
		addressOf = c.Range.Addr6
	}
	f := frontend{
		AddrPort: netip.AddrPortFrom(vip, uint16(v.Port)), protocol: unix.IPPROTO_TCP, target: uint16(v.Target),
		active: v.Active, source: addressOf(gateway),
	}
	f.tunneled, f.gateway = v.Tunneled, tunnelAddress(c, v, v.Gateway)
	if v.Udp {
		f.protocol = unix.IPPROTO_UDP
	}
	service := find(c.Services, func(s *bpfpb.Service) bool { return s.Address == v.Service })
	for _, instance := range slices.Compact(slices.Sorted(slices.Values(service.GetInstances()))) {
		b := backend{address: addressOf(instance), local: clusternet.SubnetOf(instance) == c.Subnet}
		b.ID, b.Ready = instance, slices.Contains(service.Backends, instance)
		b.Tunnel = tunnelAddress(c, v, clusternet.SubnetOf(instance))
		peer := find(c.Peers, func(p *bpfpb.Peer) bool { return p.Subnet == clusternet.SubnetOf(instance) })
		// A process listens on the cell's address. An edge listens on all addresses of both families.
		if own, _ := netip.ParseAddr(c.Address); instance == gateway && own.BitLen() == vip.BitLen() {
			b.address = own
		}
		if b.address.BitLen() == vip.BitLen() && (vip.Is4() || peer == nil || peer.Ipv6) {
			f.backends = append(f.backends, b)
		}
	}
	return f
}

// tunnelAddress returns where a peer accepts a VIP's packets, if it does.
func tunnelAddress(c tunnel.Config, v *bpfpb.VIP, subnet uint32) netip.Addr {
	endpoint, _ := netip.ParseAddrPort(find(c.Peers, func(p *bpfpb.Peer) bool { return p.Subnet == subnet }).GetEndpoint())
	if !endpoint.Addr().Is4() || !slices.Contains(v.TunnelPeers, subnet) {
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

// Apply forwards the VIPs of c that arrive on the given interfaces. It also restores rules and programs that were
// deleted. mtu is that of the network between cells.
func (b *Balancer) Apply(c tunnel.Config, interfaces []string, mtu int) error {
	next := plan{interfaces: interfaces, mtu: mtu, subnet: clusternet.Prefix(c.Subnet)}
	next.local, _ = netip.ParseAddr(c.Address)
	for _, v := range c.Vips {
		next.frontends = append(next.frontends, newFrontend(c, v))
		for _, subnet := range v.TunnelPeers {
			if a := tunnelAddress(c, v, subnet); a.IsValid() && !slices.Contains(next.members, a) {
				next.members = append(next.members, a)
			}
		}
	}
	b.prepareTunnel(&next)
	lost, _ := b.rules.Lost()
	changed := !b.applied || lost || !reflect.DeepEqual(next, b.plan)
	if changed {
		if err := b.install(next); err != nil {
			b.applied = false
			return err
		}
		defer forget(b.plan, next)
		b.plan, b.applied = next, true
	}
	if next.device != 0 {
		if b.degraded = b.applyTunnel(changed); b.degraded != nil {
			b.failed = time.Now()
			return b.Apply(c, interfaces, mtu) // without the tunnel
		}
	}
	return nil
}

func (b *Balancer) install(p plan) error {
	if len(p.frontends) == 0 {
		return b.Remove()
	}
	err := sysctl.Set("ipv4/ip_forward=1")
	if slices.ContainsFunc(p.frontends, func(f frontend) bool { return f.Addr().Is6() }) {
		err = errors.Join(err, sysctl.ForwardIPv6())
	}
	if p.device == 0 {
		err = errors.Join(err, b.removeTunnel())
	}
	if err != nil {
		return err
	}
	counters := b.ruleCounters()
	rules, err := installRules(p)
	if err != nil {
		return fmt.Errorf("install nftables table %s: %w", tableName, err)
	}
	b.rules, b.carried = rules, counters
	return nil
}

// Remove stops all forwarding.
func (b *Balancer) Remove() error {
	b.applied, b.rules, b.carried = false, nil, nil
	return errors.Join(b.removeTunnel(), nft.RemoveTable(nftables.TableFamilyINet, tableName))
}

// Counters returns the counts since bpfd started.
func (b *Balancer) Counters() Counters {
	total := b.ruleCounters()
	if b.datapath != nil {
		for vip, n := range b.datapath.Packets() {
			total.add(vip, packets, n)
		}
	}
	return total
}

func (b *Balancer) ruleCounters() Counters {
	total := Counters{}
	counts := b.rules.Counters()
	for _, f := range b.plan.frontends {
		if vip := f.Addr(); total[vip] == nil {
			for _, name := range counterNames {
				total.add(vip, name, b.carried[vip][name]+counts[counterName(vip, name)])
			}
		}
	}
	return total
}

type translation struct {
	protocol uint8
	vip      netip.AddrPort
	backend  netip.Addr
}

type translations map[translation]bool

func (p plan) translations() translations {
	all := translations{}
	for _, f := range p.frontends {
		for _, b := range f.backends {
			all[translation{f.protocol, f.AddrPort, b.address}] = true
		}
	}
	return all
}

func (t translations) MatchConntrackFlow(flow *netlink.ConntrackFlow) bool {
	vip, _ := netip.AddrFromSlice(flow.Forward.DstIP)
	backend, _ := netip.AddrFromSlice(flow.Reverse.SrcIP)
	return t[translation{flow.Forward.Protocol, netip.AddrPortFrom(vip.Unmap(), flow.Forward.DstPort), backend.Unmap()}]
}

// forget deletes the connections to removed backends. Retransmissions would otherwise keep them alive.
func forget(before, after plan) {
	gone := before.translations()
	for t := range after.translations() {
		delete(gone, t)
	}
	if len(gone) == 0 {
		return
	}
	_, four := netlink.ConntrackDeleteFilters(netlink.ConntrackTable, netlink.FAMILY_V4, gone)
	_, six := netlink.ConntrackDeleteFilters(netlink.ConntrackTable, netlink.FAMILY_V6, gone)
	if err := errors.Join(four, six); err != nil {
		slog.Warn("cannot delete the connections of removed backends", "error", err)
	}
}
