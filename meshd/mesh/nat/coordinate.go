package nat

import (
	"net/netip"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/wire"
)

// coordinate serves a punch or dial-back request. It uses the addresses that it observed itself, never those in the
// request.
func (t *Traversal) coordinate(now clock.Instant, asker *overlay.Member, from netip.AddrPort, request wire.PunchReq, kind uint8) {
	if !from.IsValid() || !t.options.AmplificationLimiter.AllowRequest(now, asker.ID) {
		t.stats.Refused++
		return
	}

	observed := wire.Contact{ID: asker.ID, Address: from, Reach: asker.Reach, Flags: kind}
	if asker.NeedsHelp() && asker.Reach == wire.ReachUnknown {
		observed.Reach = wire.ReachPunched // the target may not know yet that the requester is behind NAT
	}
	if observed.Check(t.wireOptions()) != nil {
		return
	}

	if request.Target.ID == t.options.Self {
		if kind == wire.PunchDialGo {
			t.call(asker.ID, from, request.Rendezvous)
		}
		return
	}

	m := t.options.Members.Get(request.Target.ID)
	isPeer := m != nil && m.InService() && m.ID != asker.ID

	// The address of a cell behind NAT is useful only while its mapping is fresh.
	outdated := isPeer && m.NeedsHelp() && now.Sub(m.Heard) >= exchangeFresh
	if !isPeer || outdated || !t.direct(now, m) {
		t.stats.Refused++
		return
	}

	toTarget := wire.PunchReq{Target: observed, Rendezvous: request.Rendezvous}
	t.options.Send(m.ID, wire.TypePunchReq, t.options.Nonce(), wire.AppendPunchReq(t.payload[:0], toTarget))
}

// introduce sends the requester the target's acceptance and observed address. The requester waits for this so that it
// does not punch before the target is ready.
func (t *Traversal) introduce(now clock.Instant, accepting *overlay.Member, from netip.AddrPort, request wire.PunchReq) {
	asker := t.options.Members.Get(request.Target.ID)
	if !from.IsValid() && t.direct(now, accepting) { // relayed only because it has reserved this cell for a dial-back
		from = accepting.Address
	}

	isPeer := asker != nil && asker.InService() && asker.ID != accepting.ID
	if !from.IsValid() || !isPeer || !t.introduceLimit.Allow(now, accepting.ID) {
		t.stats.Refused++
		return
	}

	seen := wire.Contact{ID: accepting.ID, Address: from, Reach: accepting.Reach, Flags: wire.PunchStart}
	if seen.Check(t.wireOptions()) != nil {
		return
	}

	answer := wire.PunchReq{Target: seen, Rendezvous: request.Rendezvous}
	t.options.Send(asker.ID, wire.TypePunchReq, t.options.Nonce(), wire.AppendPunchReq(t.payload[:0], answer))
}

// callBack performs a dial-back for a coordinator.
func (t *Traversal) callBack(now clock.Instant, sender *overlay.Member, request wire.PunchReq) {
	if t.options.AmplificationLimiter.AllowRequest(now, sender.ID) && t.options.Members.Get(request.Target.ID) != nil {
		t.call(request.Target.ID, request.Target.Address, request.Rendezvous)
	}
}

func (t *Traversal) call(id wire.CellID, to netip.AddrPort, rendezvous uint64) {
	if t.options.SendAlternate != nil {
		t.options.SendAlternate(id, to, wire.TypeDialBack, uint32(rendezvous), nil)
	}
}
