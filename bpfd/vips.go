package bpfd

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"net/netip"
	"slices"
	"strings"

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
		switch address, err := netip.ParseAddr(v.Address); {
		case err != nil || address.Zone() != "" || min(v.Port, v.Target) == 0 || max(v.Port, v.Target) > math.MaxUint16:
		case !a.VIPs.Contains(address):
			a.refusedVIPs[address] = "it is outside the pools in bpfd.policy"
		case a.underlay.MTU[address] != 0:
			a.refusedVIPs[address] = "it is already in use by this host"
		case a.inClusterNetwork(address):
			a.refusedVIPs[address] = "it is already in use by the cluster network"
		case a.frozen && !known[address.String()]:
			a.refusedVIPs[address] = "bpfd.policy is unusable"
		default:
			if !known[address.String()] {
				known[address.String()], a.added = true, append(a.added, "VIP "+address.String())
			}
			admitted = append(admitted, &bpfpb.VIP{
				Address: address.String(), Port: v.Port, Udp: v.Udp, Target: v.Target, Service: v.Service, Active: v.Active,
				Tunneled: v.Tunneled, TunnelPeers: filter(v.TunnelPeers, a.routed), Gateway: v.Gateway,
			})
		}
	}
	return admitted
}

func (a *admission) inClusterNetwork(address netip.Addr) bool {
	number := clusternet.Number(address)
	return a.routed(number) || a.taken[number] || a.Range.IPv6.Contains(address)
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
		err = n.balancer.Apply(n.admitted, scope.Interfaces, int(n.describe().Mtu))
		if err != nil && err.Error() != fmt.Sprint(n.vipFailure) {
			slog.Error("cannot forward VIPs", "error", err)
		}
	}
	n.refusedVIPs, n.vipFailure = refused, err
}

func (n *network) describeVIPs() *bpfpb.Balancer {
	problems, counters, report := map[netip.Addr]string{}, n.balancer.Counters(), new(bpfpb.Balancer)
	maps.Copy(problems, n.refusedVIPs)
	for _, v := range n.admitted.GetVips() {
		problem := ""
		if n.vipFailure != nil {
			problem = strings.ToValidUTF8(fmt.Sprintf("bpfd: %.80v", n.vipFailure), "")
		}
		problems[netip.MustParseAddr(v.Address)] = problem
	}
	for _, a := range slices.SortedFunc(maps.Keys(problems), netip.Addr.Compare) {
		state := &bpfpb.VIPState{Address: a.String(), Problem: problems[a], Counters: counters[a]}
		if local, err := n.balancer.Tunnel(a); local.IsValid() {
			state.Tunnel = clusternet.Number(local)
		} else if err != nil {
			report.Degraded = strings.ToValidUTF8(fmt.Sprintf("%.200v", err), "")
		}
		report.Vips = append(report.Vips, state)
	}
	return report
}
