package sim

import (
	"time"

	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/gwpb"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/network/vip"
)

// gateway stands in for gwd and for bpfd's balancer. It grants every claim, so only the election keeps owners unique.
type gateway struct {
	noCarrier bool
	held      bool   // any address
	taken     string // an address of another machine on this gateway's segment
}

func (g *gateway) start(n *Node) vip.Config {
	pools, run := n.world.options.Pools, n.run
	if pools == nil {
		return vip.Config{}
	}

	answer := func(lease *gwpb.Lease) {
		report, balancer := &gwpb.Report{Pools: pools}, new(bpfpb.Balancer)
		g.held = false
		for _, v := range lease.GetVips() {
			state := &gwpb.State{Address: v.Address, L2: !g.noCarrier, Held: v.Claim && !g.noCarrier, Term: v.Term}
			state.Checked = v.Check
			if v.Check && v.Address == g.taken {
				state.Problem = "it is already in use"
			}
			g.held, report.Vips = g.held || state.Held, append(report.Vips, state)
			balancer.Vips = append(balancer.Vips, &bpfpb.VIPState{Address: v.Address})
		}

		n.world.After(time.Millisecond, func() {
			if n.run != run {
				return
			}

			n.input(func(now clock.Instant) {
				n.cell.Do(now, func() {
					n.assembly.VIPs.GatewayChanged(report)
					n.assembly.VIPs.BalancerChanged(balancer)
				})
			})
		})
	}

	answer(nil)
	return vip.Config{Lease: answer}
}
