// Package bfd implements single-hop Bidirectional Forwarding Detection (RFC 5880, RFC 5881) in asynchronous mode,
// without echo or authentication. It lets a router drop the routes of a dead gateway within a second.
package bfd

import (
	"encoding/binary"
	"math/rand/v2"
	"time"
)

type state uint8

const (
	adminDown state = iota
	down
	initializing
	up
)

const (
	packetSize = 24
	multiplier = 3

	flagPoll         = 0x20
	flagFinal        = 0x10
	flagsUnsupported = 0x05 // authentication and multipoint

	diagnosticExpired      = 1
	diagnosticNeighborDown = 3
)

type packet struct {
	state                         state
	diagnostic, flags, multiplier uint8
	mine, yours                   uint32        // discriminators
	transmit, receive             time.Duration // shortest intervals
}

// parsePacket applies the checks of RFC 5880 section 6.8.6 that need no session.
func parsePacket(b []byte) (p packet, ok bool) {
	if len(b) < packetSize {
		return p, false
	}

	version, length := b[0]>>5, int(b[3])
	if version != 1 || length < packetSize || length > len(b) {
		return p, false
	}

	word := func(i int) uint32 { return binary.BigEndian.Uint32(b[4*i:]) }
	p = packet{
		state: state(b[1] >> 6), diagnostic: b[0] & 0x1f, flags: b[1] & 0x3f, multiplier: b[2], mine: word(1), yours: word(2),
		transmit: time.Duration(word(3)) * time.Microsecond, receive: time.Duration(word(4)) * time.Microsecond,
	}

	// A peer may omit our discriminator only while its session is down.
	identified := p.mine != 0 && (p.yours != 0 || p.state <= down)
	return p, identified && p.multiplier != 0 && p.flags&flagsUnsupported == 0
}

func (p packet) bytes() []byte {
	b := []byte{1<<5 | p.diagnostic, byte(p.state)<<6 | p.flags, p.multiplier, packetSize}
	for _, word := range []uint32{p.mine, p.yours, uint32(p.transmit.Microseconds()), uint32(p.receive.Microseconds()), 0} {
		b = binary.BigEndian.AppendUint32(b, word)
	}
	return b
}

// machine is the state of one session.
type machine struct {
	local, remote packet
	sent, expires time.Time
	percent       time.Duration // jitter: percentage of the interval to wait before the next packet
	failed        bool          // the path was up and broke
}

func newMachine(interval time.Duration) *machine {
	m := &machine{local: packet{multiplier: multiplier, mine: rand.Uint32() | 1, receive: interval}}
	m.remote.receive = time.Microsecond
	m.enter(down, 0)
	return m
}

func (m *machine) enter(s state, diagnostic uint8) {
	if m.local.state == up && m.remote.state != adminDown { // RFC 5882 section 3.2
		m.failed = true
	}
	m.local.state, m.local.diagnostic, m.sent = s, diagnostic, time.Time{}
	m.local.transmit, m.local.flags = max(m.local.receive, time.Second), 0
	if s == up {
		m.local.transmit, m.local.flags = m.local.receive, flagPoll
	}
}

// receive handles a packet and returns the immediate reply, if any.
func (m *machine) receive(now time.Time, p packet) []byte {
	if p.yours != 0 && p.yours != m.local.mine {
		return nil
	}

	m.remote, m.local.yours = p, p.mine
	m.expires = now.Add(time.Duration(p.multiplier) * max(m.local.receive, p.transmit))
	if p.flags&flagFinal != 0 {
		m.local.flags = 0
	}

	switch own := m.local.state; {
	case own != down && p.state == adminDown, own == up && p.state == down:
		m.enter(down, diagnosticNeighborDown)
	case own == down && p.state == down:
		m.enter(initializing, 0)
	case own != up && p.state == initializing, own == initializing && p.state == up:
		m.enter(up, 0)
	}

	if p.flags&flagPoll == 0 {
		return nil
	}

	reply := m.local
	reply.flags = flagFinal
	return reply.bytes()
}

// tick returns the packet that is due, if any, and the time until the next call.
func (m *machine) tick(now time.Time) (send []byte, wait time.Duration) {
	if m.local.yours != 0 && !now.Before(m.expires) {
		m.local.yours, m.remote.receive = 0, time.Microsecond
		m.enter(down, diagnosticExpired)
	}

	interval := max(m.local.transmit, m.remote.receive)
	if now.Sub(m.sent) >= interval*m.percent/100 {
		m.sent, m.percent = now, 75+rand.N[time.Duration](25)
		if m.remote.receive != 0 {
			send = m.local.bytes()
		}
	}

	wait = interval*m.percent/100 - now.Sub(m.sent)
	if m.local.yours != 0 {
		wait = min(wait, m.expires.Sub(now))
	}

	return send, wait
}
