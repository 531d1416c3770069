package sim

import (
	"net/netip"
	"slices"
	"time"
)

// tracking models Linux connection tracking. A connection keeps its source port unless another machine uses that port
// towards the same peer. It then gets a new port, which the machine's later connections reuse. Two machines with the
// same inner port can thus each be seen at two ports.
type tracking struct {
	inner map[[2]netip.AddrPort]*connection // by inner address and peer
	outer map[outerKey]*connection
	order []*connection // in creation order
}

type outerKey struct {
	port uint16
	peer netip.AddrPort
}

type connection struct {
	inner, peer netip.AddrPort
	port        uint16
	used        time.Duration
}

func newTracking() *tracking {
	return &tracking{inner: make(map[[2]netip.AddrPort]*connection), outer: make(map[outerKey]*connection)}
}

// expire removes idle connections.
func (t *tracking) expire(now time.Duration) {
	kept := t.order[:0]
	for _, c := range t.order {
		if now-c.used < mappingTTL {
			kept = append(kept, c)
			continue
		}
		delete(t.inner, [2]netip.AddrPort{c.inner, c.peer})
		delete(t.outer, outerKey{c.port, c.peer})
	}

	t.order = kept
}

// port returns the external port for a connection.
func (t *tracking) port(w *World, source, to netip.AddrPort) uint16 {
	c := t.inner[[2]netip.AddrPort{source, to}]
	if c == nil || w.now-c.used >= mappingTTL {
		t.expire(w.now)
		c = &connection{inner: source, peer: to, port: t.choose(w, source, to)}
		t.inner[[2]netip.AddrPort{source, to}], t.outer[outerKey{c.port, to}] = c, c
		t.order = append(t.order, c)
	}

	c.used = w.now
	return c.port
}

func (t *tracking) choose(w *World, source, to netip.AddrPort) uint16 {
	for _, c := range slices.Backward(t.order) {
		if c.inner == source {
			if t.outer[outerKey{c.port, to}] == nil {
				return c.port
			}
			break
		}
	}

	port := source.Port()
	for t.outer[outerKey{port, to}] != nil {
		port = uint16(1024 + w.random.IntN(64000))
	}

	return port
}

// back returns the inner address that a datagram from a peer to an outer port goes to.
func (t *tracking) back(now time.Duration, peer netip.AddrPort, port uint16) (netip.AddrPort, bool) {
	c := t.outer[outerKey{port, peer}]
	if c == nil || now-c.used >= mappingTTL {
		return netip.AddrPort{}, false
	}
	return c.inner, true
}
