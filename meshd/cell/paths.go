package cell

import (
	"net/netip"

	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/nat"
	"colloid.net/meshd/mesh/wire"
)

// Paths implements controller.Paths.
type Paths struct{ Cell *Cell }

// Path implements controller.Paths.
func (p Paths) Path(id wire.CellID) controller.Path {
	c := p.Cell
	m := c.members.Get(id)
	if m == nil {
		return controller.Path{}
	}
	return controller.Path{
		Address: m.Address, Direct: c.transport.NAT().Direct(c.now, m), Punched: c.transport.NAT().Report(c.now, m).Kind == nat.KindPunched,
		Detour: c.transport.NAT().DetourTo(c.now, m),
	}
}

// Use implements controller.Paths.
func (p Paths) Use(id wire.CellID) {
	if m := p.Cell.members.Get(id); m != nil && m.InService() {
		p.Cell.transport.NAT().Route(p.Cell.now, m)
	}
}

// Probe implements controller.Paths.
func (p Paths) Probe(id wire.CellID) { p.Cell.detector.ProbeNow(p.Cell.now, id) }

// Challenge implements controller.Paths.
func (p Paths) Challenge(id wire.CellID, address netip.Addr) (token controller.Token) {
	p.Cell.config.Entropy(token[:])
	p.Cell.transport.QueryAddress(id, address, token[:])
	return token
}
