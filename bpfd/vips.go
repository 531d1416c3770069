package bpfd

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"colloid.net/bpfd/balancer"
	"colloid.net/bpfd/datapath"
	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
	"colloid.net/ipc/vippool"
)

// vips returns the admitted VIP ports. A refusal raises no alarm here, because most hosts are not gateways.
func (a *admission) vips(desired []*bpfpb.VIP) (admitted []*bpfpb.VIP) {
	known := map[string]bool{}
	for _, v := range a.previous.GetVips() {
		known[v.Address] = true
	}

	a.refusedVIPs = map[netip.Addr]string{}
	for _, v := range desired[:min(len(desired), vippool.PortsMax)] {
		address, err := netip.ParseAddr(v.Address)
		validAddress := err == nil && address.Zone() == ""
		validPorts := min(v.Port, v.Target) > 0 && max(v.Port, v.Target) <= math.MaxUint16
		switch {
		case !validAddress || !validPorts:
		case !a.VIPs.Contains(address):
			a.refusedVIPs[address] = "it is outside the pools in bpfd.policy"
		case a.underlay.MTU[address] != 0:
			a.refusedVIPs[address] = "it is already in use by this host"
		case a.inClusterNetwork(address):
			a.refusedVIPs[address] = "it is already in use by the cluster network"
		case a.frozen && !known[address.String()]:
			a.refusedVIPs[address] = "bpfd.policy is unusable"
		case known[address.String()] || a.add("VIP "+address.String()):
			known[address.String()] = true
			admitted = append(admitted, &bpfpb.VIP{
				Address: address.String(), Port: v.Port, Udp: v.Udp, Target: v.Target, Service: v.Service, Active: v.Active,
				Tunneled: v.Tunneled, TunnelPeers: filter(v.TunnelPeers, a.routed), Gateway: v.Gateway,
				OtherTargets: validTargets(v.OtherTargets),
			})
		}
	}

	return admitted
}

// validTargets returns copies of the targets that name a port. One for an instance that is no backend has no effect.
func validTargets(desired []*bpfpb.Target) (valid []*bpfpb.Target) {
	for _, t := range desired {
		if t.Port != 0 && t.Port <= math.MaxUint16 {
			valid = append(valid, &bpfpb.Target{Instance: t.Instance, Port: t.Port})
		}
	}
	return valid
}

func (a *admission) inClusterNetwork(address netip.Addr) bool {
	number := clusternet.Number(address)
	isNeighbour := clusternet.AnyContains(a.underlay.Routes, address) && !a.taken[number]
	isForServices := a.Range.Services().Contains(address) && !isNeighbour
	return a.routed(number) || isForServices || a.Range.IPv6.Contains(address)
}

func (n *network) applyVIPs(refused map[netip.Addr]string) {
	scope := n.policy.Policy().VIPs
	for address, reason := range refused {
		if len(scope.Pools) > 0 && n.refusedVIPs[address] != reason {
			n.process.Audit.Denied(n.source, "VIP "+address.String(), reason)
		}
	}

	err := errors.New("the cluster network is down")
	if n.rules != nil {
		host := balancer.Host{Interfaces: scope.Interfaces, MTU: int(n.describe().Mtu), XDP: n.policy.Policy().XDP}
		for _, name := range scope.Interfaces {
			host.Addresses = append(host.Addresses, n.underlay.Stable[name]...)
		}
		err = n.balancer.Apply(n.admitted, host)
		if err != nil && err.Error() != fmt.Sprint(n.vipFailure) {
			slog.Error("cannot forward VIPs", "error", err)
		}
		if err := n.balancer.ForgetFailure(); err != nil {
			n.notices.Post("connections to a VIP still lead to removed instances: "+err.Error(), "Load the kernel module nf_conntrack_netlink.")
		}
	}

	n.refusedVIPs, n.vipFailure = refused, err
}

func (n *network) describeVIPs(counters balancer.Counters) *bpfpb.Balancer {
	problems, report := map[netip.Addr]string{}, new(bpfpb.Balancer)
	maps.Copy(problems, n.refusedVIPs)
	for _, v := range n.admitted.GetVips() {
		problem := ""
		if n.vipFailure != nil {
			problem = strings.ToValidUTF8(fmt.Sprintf("bpfd: %.80v", n.vipFailure), "")
		}
		problems[netip.MustParseAddr(v.Address)] = problem
	}

	for _, a := range slices.SortedFunc(maps.Keys(problems), netip.Addr.Compare) {
		state := &bpfpb.VIPState{Address: a.String(), Problem: problems[a], Drops: counters.Drops[a]}
		if local, err := n.balancer.Tunnel(a); local.IsValid() {
			state.Tunnel = local.AsSlice()
		} else if err != nil {
			report.Degraded = strings.ToValidUTF8(fmt.Sprintf("%.200v", err), "")
		}
		report.Vips = append(report.Vips, state)
	}

	return report
}

// countedCellsMax lets the traffic of a port fit in one mesh datagram.
const countedCellsMax = 24

func describeTraffic(port balancer.Port, cells map[uint32]datapath.Count) *bpfpb.PortTraffic {
	t := &bpfpb.PortTraffic{Port: port.String()}
	if port.Protocol == unix.IPPROTO_UDP {
		t.Port += "/udp"
	}

	for subnet, c := range cells {
		t.Packets, t.Bytes, t.XdpPackets = t.Packets+c.Packets, t.Bytes+c.Bytes, t.XdpPackets+c.XDP
		t.Cells = append(t.Cells, &bpfpb.CellTraffic{Subnet: subnet, Packets: c.Packets, Bytes: c.Bytes})
	}

	slices.SortFunc(t.Cells, func(a, b *bpfpb.CellTraffic) int {
		return cmp.Or(cmp.Compare(b.Packets, a.Packets), cmp.Compare(a.Subnet, b.Subnet))
	})
	t.Cells = t.Cells[:min(len(t.Cells), countedCellsMax)]
	return t
}
