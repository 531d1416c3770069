package gwd

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"

	"colloid.net/gwd/bgp"
	"colloid.net/ipc/gwpb"
)

// announceL3 adds a claimed VIP to routes. With mode=both, it waits for duplicate detection on the segment.
func (d *Daemon) announceL3(address netip.Addr, v *vip, state *gwpb.State, routes bgp.Routes) error {
	state.L3 = slices.ContainsFunc(d.speaker.Sessions(), func(s bgp.Session) bool {
		_, _, err := d.segment(s.Address) // a session outlives the carrier by its hold time
		return s.Usable(address) && err == nil
	})
	if !state.L3 {
		return errors.New("no BGP session of its address family is established on an interface in gwd.policy")
	}

	if v.mayClaim() && (state.Held || !state.L2) {
		// A later term has a lower MED, so a successor wins even while the router still has its predecessor's route.
		const band = 1 << 30
		routes[address] = band - v.request.Term%band
		if v.request.Weak {
			routes[address] += band
		}
		state.Held = state.Held || d.speaker.Announced(address)
	}

	return nil
}

func (d *Daemon) configureBGP(routes bgp.Routes) {
	p := d.policy.Policy()
	for _, name := range p.Interfaces {
		for _, a := range d.uplinks[name].addresses {
			if a.Addr().Is4() {
				d.routerID = cmp.Or(d.routerID, a.Addr())
			}
		}
	}

	p.BGP.RouterID = cmp.Or(p.BGP.RouterID, d.routerID)
	d.speaker.Set(p.BGP, routes)
}

func (d *Daemon) describeSessions() (list []*gwpb.Session) {
	for _, s := range d.speaker.Sessions() {
		session := &gwpb.Session{Peer: s.Address.String(), Established: s.Established}
		if s.BFDUp {
			session.Bfd = "up"
		} else if s.BFD != 0 {
			session.Bfd = "down"
		}

		if s.Problem != nil {
			session.Problem = clip(s.Problem, 200)
		}

		list = append(list, session)
	}

	return list
}
