package vip

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/bpfpb"
	"colloid.net/meshd/store/schema"
)

// ownerlessGrace is how long an election may take before it raises an alarm.
const ownerlessGrace = 5 * time.Second

const natLoses = "backends do not see client addresses, and connections end when the VIP moves"

const poolHint = "run `colloid cluster policy add gwd 'interface NAME' 'pool PREFIX'`, and the same for bpfd"

// Status implements controller.Controller. It adds this host's BGP sessions, the VIPs, and the alarms of both.
func (c *Controller) Status(status *api.Status) {
	raise := status.Raise
	if text := c.gwd.GetPolicyError(); text != "" {
		raise(api.AlarmPolicyInvalid.Critical("gwd: "+text,
			"Repair or restore that file. Existing VIPs are not affected.").ForItem("gwd"))
	}
	if text := c.bpfd.GetDegraded(); text != "" {
		raise(api.AlarmVIPNATFallback.Warning("VIPs fall back to NAT on this host ("+text+"): "+natLoses,
			"To use path=tunnel or path=dsr, give that host a kernel with BPF and VXLAN."))
	}

	for _, s := range c.gwd.GetSessions() {
		session := api.BGPSession{Peer: s.Peer, Established: s.Established, BFD: s.Bfd, Problem: s.Problem}
		if !c.host.Helper("gwd").Working() {
			session = api.BGPSession{Peer: s.Peer, Problem: "gwd is down"}
		} else if s.Problem != "" {
			raise(api.AlarmVIPBGPDown.Warning("BGP neighbor "+s.Peer+": "+s.Problem,
				"Check that the router is reachable, and that its BGP settings match /etc/colloid/gwd.policy.").ForItem(s.Peer))
		}
		status.BGP = append(status.BGP, session)
	}

	// The remaining alarms concern the whole cluster, not only this host.
	first := len(status.Alarms)
	defer func() { api.MarkClusterWide(status.Alarms[first:]) }()

	for _, a := range c.sorted {
		info := c.describe(a)
		info.CountedBy, info.Drops = c.host.Self().ID.String(), stateOf(c.bpfd.GetVips(), a).GetDrops()
		for i, p := range info.Ports {
			c.addTraffic(&info, i, c.traffic[p.Address])
		}
		status.VIPs = append(status.VIPs, info)
		c.addressAlarms(a, info, raise)
	}
}

// addressAlarms reports an address that no gateway announces, its gateways' problems, and its ports that do not work as
// their vip lines ask.
func (c *Controller) addressAlarms(a *address, info api.VIPInfo, raise func(api.Alarm)) {
	problems := strings.Join(info.Problems, "; ")
	switch {
	case len(a.gateways) == 0:
		raise(api.AlarmVIPUnannounced.Critical("VIP "+a.name+" is outside every gateway's pools",
			"To add a pool that contains the address, "+poolHint+".").ForItem(a.name))
	case a.owner == 0 && c.host.Now().Sub(a.owned) > ownerlessGrace:
		raise(api.AlarmVIPUnannounced.Critical("no gateway announces VIP "+a.name+": "+cmp.Or(problems, "all gateways are down"),
			"Repair the gateways, which are the hosts that have this address in a pool of their gwd.policy.").ForItem(a.name))
	case a.owner != 0 && problems != "":
		raise(api.AlarmVIPDegraded.Warning("VIP "+a.name+": "+problems,
			"Repair the gateways, which are the hosts that have this address in a pool of their gwd.policy.").ForItem(a.name))
	}

	for _, p := range info.Ports {
		if p.Path != "nat" && p.Translated > 0 {
			raise(api.AlarmVIPNATFallback.Warning(
				fmt.Sprintf("VIP %s reaches %d backends through NAT: %s", p.Address, p.Translated, natLoses),
				"Check that the backends' hosts have BPF, a direct network path, and the interface and pool lines in bpfd.policy. "+
					"For UDP, the hosts also need IPv4 addresses.").ForItem(p.Address))
		}
	}

	for _, p := range a.refused {
		key, _ := c.workloads.Named(p.Workload)
		raise(api.AlarmVIPClaimedTwice.Critical(
			fmt.Sprintf("VIP %s is claimed twice, and %s does not get its traffic", p, p.Workload),
			"Give one of the workloads another address or port.").ForItem(p.String()).ForWorkload(key))
	}
}

// describe returns the status of an address without its traffic. Its gateways are the live ones that report no problem.
func (c *Controller) describe(a *address) api.VIPInfo {
	info := api.VIPInfo{Address: a.name, Mode: "both"}
	if a.hook {
		info.Mode = "hook"
	} else if !a.l3 {
		info.Mode = "l2"
	} else if !a.l2 {
		info.Mode = "l3"
	}

	if a.owner != 0 {
		info.Owner = a.owner.String()
	}

	for _, p := range a.ports {
		backends, translated := c.network.Backends(p.VIP)
		if p.Edges {
			p.Workload = "(edges)"
		}
		info.Ports = append(info.Ports, api.VIPPort{
			Address: p.String(), Workload: p.Workload, Target: p.Target, Backends: backends, Translated: translated,
			Path: [...]string{"nat", "dsr", "nat", "tunnel"}[p.path], // by workload.VIPPath*; the default, 0, is NAT
		})
	}

	for _, id := range a.gateways {
		if m, _ := c.host.Member(id); m.State == schema.Dead {
			continue
		}
		if problem := c.records[id][a.subject].GetProblem(); problem != "" {
			info.Problems = append(info.Problems, fmt.Sprintf("on %s, %s", id, problem))
		} else {
			info.Gateways = append(info.Gateways, id.String())
		}
	}

	return info
}

func (c *Controller) addTraffic(info *api.VIPInfo, port int, t *bpfpb.PortTraffic) {
	p := &info.Ports[port]
	p.Packets, p.Bytes, p.XDPPackets = t.GetPackets(), t.GetBytes(), t.GetXdpPackets()
	info.Packets += p.Packets
	for _, cell := range t.GetCells() {
		if id := c.network.CellOf(cell.Subnet); id != 0 {
			p.Cells = append(p.Cells, api.VIPCell{Cell: id.String(), Packets: cell.Packets, Bytes: cell.Bytes})
		}
	}
}
