package sim

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"colloid.net/meshd/mesh/wire"
)

// NATKind is the type of NAT or firewall in front of a machine.
type NATKind uint8

// NAT kinds, in the terms of RFC 4787.
const (
	Public         NATKind = iota // no NAT
	FullCone                      // endpoint-independent mapping and filtering
	RestrictedCone                // address-dependent filtering
	PortRestricted                // address- and port-dependent filtering
	Symmetric                     // endpoint-dependent mapping and filtering
	OneToOne                      // static 1:1 NAT, as in clouds
	NoHairpin                     // port-restricted; all machines of this kind share one router and switch
	DoubleNAT                     // two port-restricted NATs in series
	Blocked                       // a filter lets datagrams pass to and from the first machine only
	Firewall                      // stateful firewall without translation
	NATKinds                      // number of kinds
)

var natNames = [NATKinds]string{"public", "full-cone", "restricted", "port-restricted", "symmetric", "1:1",
	"no-hairpin", "double", "blocked", "firewall"}

func (k NATKind) String() string { return natNames[k] }

// ParseNATKind is the inverse of NATKind.String.
func ParseNATKind(text string) (NATKind, error) {
	if i := slices.Index(natNames[:], text); i >= 0 {
		return NATKind(i), nil
	}
	return 0, fmt.Errorf("router %q: want one of %v", text, natNames)
}

// mappingTTL is the idle timeout of a mapping, the shortest in common use.
const mappingTTL = 30 * time.Second

// router simulates a NAT or firewall.
type router struct {
	world    *World
	kind     NATKind
	external netip.Addr
	outer    *router // the next NAT towards the internet, or nil
	inner    []*Node
	nested   []*router
	mappings map[mappingKey]*mapping
	ports    map[uint16]*mapping
	tracked  *tracking // replaces the mapping tables if Options.Tracking is set
	epoch    int       // incremented on reset, which changes the ports
	down     bool
}

type mappingKey struct {
	inner netip.AddrPort
	to    netip.AddrPort // destination; set only for symmetric NATs
}

type mapping struct {
	key       mappingKey
	port      uint16
	used      time.Duration
	addresses map[netip.Addr]time.Duration
	peers     map[netip.AddrPort]time.Duration
}

// place puts a machine behind its router.
func (w *World) place(n *Node) {
	kind := n.NAT
	global := netip.AddrFrom4([4]byte{20, byte(n.Index >> 16), byte(n.Index >> 8), byte(n.Index)})
	if w.options.Version6 {
		global = netip.AddrFrom16([16]byte{0x26, 0x00, 13: byte(n.Index >> 16), 14: byte(n.Index >> 8), 15: byte(n.Index)})
	}

	if kind == Public {
		n.Address = netip.AddrPortFrom(global, wire.Port)
		w.byAddr[n.Address] = n
		return
	}

	var r *router
	if kind == NoHairpin {
		for _, other := range w.nodes {
			if other.NAT == NoHairpin && other != n {
				r = other.router
			}
		}
	}

	if r == nil {
		r = newRouter(w, kind, global)
		if kind == DoubleNAT {
			outer := newRouter(w, PortRestricted, global)
			r.kind, r.outer, r.external = PortRestricted, outer, netip.AddrFrom4([4]byte{192, 168, 1, 2})
			outer.nested = append(outer.nested, r)
			w.routers[global] = outer
		} else {
			w.routers[global] = r
		}
	}

	r.inner = append(r.inner, n)
	n.router = r
	if kind == Firewall {
		n.Address = netip.AddrPortFrom(global, wire.Port)
		return
	}

	// All sites use the same private range, as is common.
	n.Address = netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 168, 0, byte(1 + len(r.inner))}), wire.Port)
}

func newRouter(w *World, kind NATKind, external netip.Addr) *router {
	r := &router{world: w, kind: kind, external: external}
	r.forget()
	return r
}

// forget drops all mappings. New ones use different ports.
func (r *router) forget() {
	r.mappings, r.ports = make(map[mappingKey]*mapping), make(map[uint16]*mapping)
	if r.kind == NoHairpin && r.world.options.Tracking {
		r.tracked = newTracking()
	}
	r.epoch++
}

// Rebind drops all mappings of the machine's NATs.
func (n *Node) Rebind() {
	for r := n.router; r != nil; r = r.outer {
		r.forget()
	}
}

// setRouters switches the routers of a machine on or off.
func (n *Node) setRouters(down bool) {
	for r := n.router; r != nil; r = r.outer {
		r.down = down
		if down {
			r.forget()
		}
	}
}

// off reports whether this router or one further out is switched off.
func (r *router) off() bool {
	for ; r != nil; r = r.outer {
		if r.down {
			return true
		}
	}
	return false
}

// out translates the source of an outbound datagram.
func (r *router) out(source, to netip.AddrPort) (netip.AddrPort, bool) {
	w := r.world
	blocked := r.kind == Blocked && to != w.nodes[0].Address
	if r.down || blocked {
		return source, false
	}
	if r.tracked != nil {
		return netip.AddrPortFrom(r.external, r.tracked.port(w, source, to)), true
	}

	key := mappingKey{inner: source}
	if r.kind == Symmetric {
		key.to = to
	}

	m := r.mappings[key]
	permanent := r.kind == OneToOne || r.kind == FullCone
	if m == nil || (!permanent && w.now-m.used >= mappingTTL) {
		if m != nil {
			delete(r.ports, m.port)
		}
		m = &mapping{key: key, port: r.newPort(source.Port()),
			addresses: make(map[netip.Addr]time.Duration), peers: make(map[netip.AddrPort]time.Duration)}
		r.mappings[key], r.ports[m.port] = m, m
	}

	m.used = w.now
	m.addresses[to.Addr()], m.peers[to] = w.now, w.now
	return netip.AddrPortFrom(r.external, m.port), true
}

// newPort keeps the inner port where that is free, except for symmetric routers and after a restart.
func (r *router) newPort(wanted uint16) uint16 {
	if r.kind == OneToOne || r.kind == Firewall {
		return wanted
	}

	preservesPorts := r.kind != Symmetric && r.epoch == 1
	if preservesPorts && (r.kind == FullCone || r.ports[wanted] == nil) {
		return wanted
	}

	for {
		// Hitting the inner port by chance would let a punch succeed that the tests expect to fail.
		if port := uint16(1024 + r.world.random.IntN(64000)); r.ports[port] == nil && port != wanted {
			return port
		}
	}
}

// in translates the destination of an inbound datagram.
func (r *router) in(source netip.AddrPort, port uint16) (netip.AddrPort, bool) {
	if r.down {
		return netip.AddrPort{}, false
	}
	if r.kind == OneToOne {
		return netip.AddrPortFrom(r.inner[0].Address.Addr(), port), true
	}
	if r.tracked != nil {
		return r.tracked.back(r.world.now, source, port)
	}

	m, now := r.ports[port], r.world.now
	expired := m != nil && r.kind != FullCone && now-m.used >= mappingTTL
	if m == nil || expired {
		return netip.AddrPort{}, false
	}

	passes := false
	switch at, known := m.addresses[source.Addr()]; r.kind {
	case FullCone:
		passes = true
	case RestrictedCone:
		passes = known && now-at < mappingTTL
	default:
		at, known := m.peers[source]
		passes = known && now-at < mappingTTL
	}

	return m.key.inner, passes
}

// resolve routes a datagram and returns the receiving node (nil if dropped) and the source address that it sees.
func (n *network) resolve(from *Node, source, to netip.AddrPort) (target *Node, seen netip.AddrPort) {
	w := n.world
	if n.closed != nil && n.closed(to) {
		return nil, source
	}
	if neighbour := w.onPrivateNetwork(from, to); neighbour != nil {
		return neighbour, from.Private
	}

	for r := from.router; r != nil; r = r.outer {
		for _, neighbour := range r.inner {
			if neighbour.Address == to && neighbour != from {
				return neighbour, source
			}
		}

		if to.Addr() == r.external {
			return nil, source // no hairpin
		}

		var passes bool
		source, passes = r.out(source, to)
		if !passes {
			return nil, source
		}
	}

	r := w.routers[to.Addr()]
	if r == nil {
		return w.byAddr[to], source
	}

	for {
		inner, passes := r.in(source, to.Port())
		if !passes {
			return nil, source
		}

		for _, m := range r.inner {
			if m.Address == inner {
				return m, source
			}
		}

		next := (*router)(nil)
		for _, candidate := range r.nested {
			if candidate.external == inner.Addr() {
				next, to = candidate, inner
			}
		}

		if next == nil {
			return nil, source
		}

		r = next
	}
}

// Move changes a public machine's address, as DHCP might. The cell learns of it after a delay.
func (n *Node) Move(address netip.AddrPort) {
	if n.NAT != Public {
		panic("sim: only a machine without a router can be moved")
	}
	delete(n.world.byAddr, n.Address)
	n.Address = address
	n.world.byAddr[address] = n
}

// onPrivateNetwork returns the machine that a sender with a second interface reaches there at an address, or nil.
func (w *World) onPrivateNetwork(from *Node, to netip.AddrPort) *Node {
	if !from.Private.IsValid() {
		return nil
	}

	for _, neighbour := range w.nodes {
		if neighbour.Private == to {
			return neighbour
		}
	}

	return nil
}
