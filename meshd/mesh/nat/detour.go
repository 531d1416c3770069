package nat

import (
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/wire"
)

// Two cells may lack a direct path without any NAT: a firewall or a routing fault can separate just these two, or they
// share no IP version. Neither has home relays, so they use the cell that has answered an indirect probe.
const (
	// A path is relayed once its keepalives have gone unanswered for blockedAfter. One lost probe must not move a tunnel.
	blockedAfter  = 1500 * time.Millisecond
	checkInterval = 400 * time.Millisecond
	// blockedInterval is the interval of keepalives on a path that is blocked and silent.
	blockedInterval = 5 * time.Second
	// blockedFor is how long a cell behind NAT relays to a public peer that has answered only indirect probes.
	blockedFor = time.Minute
)

// Detour records that m has answered through the cell via, and not directly.
func (t *Traversal) Detour(now clock.Instant, m *overlay.Member, via wire.CellID) {
	p := t.path(m.ID)
	if p == nil {
		return
	}

	p.detour = via
	switch {
	case m.NeedsHelp(): // hole punching looks after its path
	case t.Restricted():
		p.proven, p.asked = 0, 0
		p.blocked = now.Add(blockedFor)
	case p.checked == 0:
		p.checked, p.used = now, now
		t.next = clock.Earliest(t.next, now)
	}
}

// tickCheck tests a direct path that is in doubt, and blocks it while there is no answer. Only a round trip ends the
// check, because a path may work in one direction.
func (t *Traversal) tickCheck(now clock.Instant, p *Path, m *overlay.Member) {
	isUnused := !m.InService() || now.Sub(p.used) >= usedFor
	if isUnused || m.NeedsHelp() {
		p.endCheck()
		return
	}

	interval := max(checkInterval, 2*m.RTT)
	if now.Sub(p.checked) >= max(blockedAfter, doubtRoundTrips*interval) {
		p.blocked = clock.Never
	}
	if p.blocked != 0 && p.proven <= p.pinged {
		interval = blockedInterval
	}

	if now.Sub(p.pinged) >= interval {
		t.ping(now, p, m.Address)
	}
}

// keepRelaying starts a check if a peer that only a relay could reach has turned out to be public. The peer may have
// taken this very path's fault for a firewall, so the relay stays until a round trip proves the direct path.
func (p *Path) keepRelaying(now clock.Instant, m *overlay.Member) {
	hasFailed := (p.tries > 0 || p.detour != 0) && !p.open(now)
	if m.NeedsHelp() || !hasFailed || p.relay == 0 {
		return
	}

	p.detour = p.relay
	p.checked, p.blocked = now, clock.Never
}

func (p *Path) endCheck() {
	if p.checked != 0 {
		p.checked, p.blocked = 0, 0
	}
}

// isPastDetour reports whether a path exists only for a detour that has ended.
func (t *Traversal) isPastDetour(p *Path, m *overlay.Member) bool {
	isIdle := p.checked == 0 && p.blocked == 0 && p.attempt == nil
	return p.detour != 0 && isIdle && !m.NeedsHelp() && !t.Restricted()
}

// DetourTo returns the cell through which m has last answered, if m has no direct path and that cell has one. Otherwise
// it returns 0.
func (t *Traversal) DetourTo(now clock.Instant, m *overlay.Member) wire.CellID {
	p := t.paths[m.ID]
	if p == nil || p.detour == 0 || t.direct(now, m) {
		return 0
	}

	via := t.options.Members.Get(p.detour)
	isUp := via != nil && via.Addressable() && !t.suspected(via.ID)
	if !isUp || !t.direct(now, via) {
		return 0
	}
	return via.ID
}

// LacksCoordinator reports whether m answers through another cell, but no home relay can arrange a hole punch to it.
func (t *Traversal) LacksCoordinator(now clock.Instant, m *overlay.Member) bool {
	return t.DetourTo(now, m) != 0 && t.relayFor(now, t.paths[m.ID], m) == 0
}

// takeDetour is DetourTo for a datagram that no home relay can take.
func (t *Traversal) takeDetour(now clock.Instant, p *Path, m *overlay.Member) wire.CellID {
	via := t.DetourTo(now, m)
	if via != 0 {
		p.relay = via
	}
	return via
}
