package controller

import (
	"net/netip"

	"colloid.net/meshd/mesh/wire"
)

// Paths lets traffic that does not pass through meshd use the paths that meshd found.
type Paths interface {
	// Path returns the current path to a member.
	Path(wire.CellID) Path
	// Use keeps the direct path to a member open, or starts hole punching if there is none.
	Use(wire.CellID)
	// Probe checks now, ahead of the failure detector's schedule, whether a member is alive.
	Probe(wire.CellID)
	// Challenge sends a new token to a member at one address. It may be lost.
	Challenge(wire.CellID, netip.Addr) Token
}

// Token is a random value that only the receiver of a challenge learns.
type Token [16]byte

// Path describes how this cell reaches a member.
type Path struct {
	Address netip.AddrPort // last known
	Direct  bool           // Address works without a relay
	Punched bool
	Detour  wire.CellID // unless Direct, a cell that has been seen to reach it, or 0
}
