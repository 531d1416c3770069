package balancer

import (
	"errors"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"colloid.net/bpfd/datapath"
	"colloid.net/internal/hostnet/nft"
	"colloid.net/internal/safepath"
)

const (
	flowsFile = "flows"
	// Only a change of backends makes a flow differ from its hash, and the flows are saved then. The periodic save is
	// for flows that stay idle from a crash until the next change.
	saveInterval  = 5 * time.Minute
	retryInterval = time.Minute
)

// prepareTunnel loads the programs if p needs them. If that fails, p.device stays 0 and all VIPs use NAT.
func (b *Balancer) prepareTunnel(p *plan) {
	switch {
	case !slices.ContainsFunc(p.frontends, func(f frontend) bool { return f.tunneled }):
		b.degraded = nil
	case !p.local.IsValid():
		b.degraded, b.failed = errors.New("the cell's address is not an address of this host"), time.Time{}
	case b.degraded == nil || time.Since(b.failed) > retryInterval:
		if b.datapath == nil {
			b.datapath, b.degraded = datapath.Load()
			if b.degraded != nil {
				b.failed = time.Now()
				slog.Warn("VIPs fall back to NAT", "error", b.degraded)
				return
			}
			saved, _ := os.ReadFile(filepath.Join(b.Directory, flowsFile))
			b.datapath.AddFlows(saved)
		}

		b.degraded = b.datapath.CheckSource(p.local, p.members)
		if b.degraded == nil {
			p.device, b.degraded = datapath.EnsureDevice()
		}
		if b.degraded != nil {
			p.device, b.failed = 0, time.Now()
		}
	}
}

func (b *Balancer) applyTunnel(changed bool) error {
	if changed {
		var services []datapath.Service
		for _, f := range b.plan.frontends {
			s := datapath.Service{
				Address: f.AddrPort, Protocol: f.protocol, Cell: b.plan.cell, Local: b.plan.local,
				Gateway: f.gateway,
			}

			for _, backend := range f.backends {
				s.Backends = append(s.Backends, backend.Backend)
			}

			if f.tunneled {
				services = append(services, s)
			}
		}

		if err := b.datapath.Update(b.plan.device, services); err != nil {
			return err
		}
	}

	if changed || time.Since(b.saved) > saveInterval {
		b.SaveFlows()
	}

	return b.datapath.Attach(b.plan.interfaces)
}

func (b *Balancer) removeTunnel() error {
	if b.datapath != nil {
		b.datapath.Close()
		b.datapath = nil
		path := filepath.Join(b.Directory, flowsFile)
		b.Writer.Put(path, func() error { return os.RemoveAll(path) })
	}
	return datapath.Remove()
}

// SaveFlows stores the flow table for the next bpfd, in the background.
func (b *Balancer) SaveFlows() {
	b.saved = time.Now()
	if b.datapath == nil {
		return
	}
	path := filepath.Join(b.Directory, flowsFile)
	flows := b.datapath.Flows()
	b.Writer.Put(path, func() error { return safepath.WriteFileUnsynced(path, flows, 0o600) })
}

// Tunnel returns the address at which this host accepts a VIP's tunneled packets, or the reason why it does not.
// Both are zero if the VIP does not use the tunnel.
func (b *Balancer) Tunnel(vip netip.Addr) (netip.Addr, error) {
	if !slices.ContainsFunc(b.plan.frontends, func(f frontend) bool { return f.tunneled && f.Addr() == vip }) {
		return netip.Addr{}, nil
	}
	if b.plan.device == 0 {
		return netip.Addr{}, b.degraded
	}
	return b.plan.local, nil
}

// XDPFailure returns why XDP is not used although the policy asks for it.
func (b *Balancer) XDPFailure() error { return b.xdpFailure }

var decapsulated = nft.Input(datapath.Device)

// guardTunnel accepts VXLAN only from members and only with packets of the VIPs, and makes TCP segments fit into it.
func (r rules) guardTunnel(p plan) {
	chain := func(name string, hook *nftables.ChainHook, priority nftables.ChainPriority) *nftables.Chain {
		return r.Chain(r.table, name, nftables.ChainTypeFilter, hook, priority)
	}
	outer, inner := chain("tunnel_outer", nftables.ChainHookInput, -10), chain("tunnel_inner", nftables.ChainHookPrerouting, -310)
	replies := chain("tunnel_mss", nftables.ChainHookPostrouting, 110)
	var members []nftables.SetElement

	for _, a := range p.members {
		members = append(members, nftables.SetElement{Key: a.AsSlice()})
	}

	vxlan := slices.Concat(nft.UDP, nft.ToPort(datapath.Port))
	ipv6, mtu := p.local.Is6(), p.mtu-datapath.Overhead
	if ipv6 {
		mtu -= 20
	}

	r.Rule(outer, vxlan, nft.Source(ipv6), nft.In(r.Set(r.table, "members", members, nil, addressType(ipv6))), nft.Accept)
	r.Rule(outer, vxlan, nft.Drop)

	// After masquerading, a container would pass for a member.
	r.Rule(chain("tunnel_forward", nftables.ChainHookForward, -10), vxlan, nft.From(p.containers), nft.New, nft.Drop)

	const synFlag, optionMSS = 0x02, 2
	syn := slices.Concat(nft.TCP, nft.Load(nft.Transport, 1, 13, 1), nft.Mask(synFlag), nft.Equal(synFlag))
	r.Rule(inner, nft.Not(decapsulated), nft.Accept)
	r.Rule(inner, nft.ToHost, nft.Drop)

	done := map[netip.Addr]bool{}
	for _, f := range p.frontends {
		vip, headers := f.Addr(), 40
		if !f.tunneled || done[vip] {
			continue
		}
		done[vip] = true
		if vip.Is6() {
			headers = 60
		}

		from := nft.From(netip.PrefixFrom(vip, vip.BitLen()))
		r.Rule(inner, nft.ToAddr(vip), nft.Accept)
		r.Rule(inner, from, nft.Expr{&expr.Notrack{}}, nft.Accept) // the gateway's conntrack never saw the request

		// Local connections are clamped too, because they enter the tunnel if the VIP moves.
		clamp := slices.Concat(nft.Value(nft.Port(uint16(mtu-headers))...),
			nft.Expr{&expr.Exthdr{SourceRegister: 1, Op: expr.ExthdrOpTcpopt, Type: optionMSS, Offset: 2, Len: 2}})
		r.Rule(r.arriving, syn, nft.ToAddr(vip), clamp)
		r.Rule(replies, syn, from, clamp)
	}

	r.Rule(inner, nft.Drop)
}
