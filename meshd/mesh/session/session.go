// Package session authenticates and encrypts the datagrams between two cells. It follows WireGuard (Donenfeld, 2017):
// a Noise IK handshake between the cells' identities yields one ChaCha20-Poly1305 key per direction.
//
//	header 16 | encrypted payload | tag 16 | receiver's session index 4 | counter 4
//
// Keys come from ephemeral key pairs and exist only in memory, so a key and nonce never repeat, whatever happens to
// the disk. Resuming one memory snapshot twice does repeat them.
//
// Unlike in WireGuard, an initiation has no timestamp, so a wrong clock never prevents a handshake. A replayed
// initiation is answered, but the resulting session replaces nothing until the initiator has sent a datagram on it.
//
// The package proves who sent a datagram. Whether that cell is a member is the caller's decision. It does no I/O, and a
// Table is not safe for concurrent use.
package session

import (
	"crypto/cipher"
	"encoding/binary"
	"errors"
	"slices"
	"time"

	"golang.org/x/crypto/chacha20poly1305"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/wire"
)

const (
	// RenewAfter is the age at which the next datagram also starts a handshake. The session stays usable meanwhile.
	RenewAfter = time.Hour
	// RejectAfter is the age at which a session's keys are no longer used.
	RejectAfter = 2 * RenewAfter
	// renewCounter and rejectCounter are the same limits in datagrams. They keep the 32-bit counter from wrapping.
	renewCounter  = 1 << 30
	rejectCounter = 1 << 31
	// renewUnanswered starts a handshake when requests go unanswered, in case the peer's NO_SESSION was lost.
	renewUnanswered = 3 * time.Second
	// noSessionGrace protects a new session from NO_SESSION, which is unauthenticated. A forger can therefore cause
	// only one handshake per peer in this time.
	noSessionGrace = time.Second

	// sessionsPerPeer limits both the confirmed and the unconfirmed sessions of a peer. Several can be in use at once
	// after a renewal or a simultaneous open.
	sessionsPerPeer = 3
	// StrangersMax limits the peers that Config.Trusted rejects. The oldest is evicted.
	StrangersMax = 256

	tagSize = chacha20poly1305.Overhead
)

// Assert that the trailer consists of the tag, the index and the counter.
var _ [wire.TrailerSize]byte = [tagSize + 4 + 4]byte{}

// Errors returned by Open.
var (
	// ErrUnknown means that the datagram names no session. Its sender may hold one from before this cell restarted.
	ErrUnknown = errors.New("session: unknown session")
	// ErrForged means that the datagram failed authentication.
	ErrForged = errors.New("session: datagram failed authentication")
	// ErrReplayed means that the datagram's counter was already seen or is older than the replay window.
	ErrReplayed = errors.New("session: datagram was seen before or is too old")
)

// Config configures a Table.
type Config struct {
	Identity identity.Identity
	// Cluster is the cluster's secret. It only keeps outsiders from causing handshake work.
	Cluster seal.Key
	Entropy func([]byte) // cryptographic randomness
	// Greeting returns what this cell tells a peer in a handshake.
	Greeting func() Greeting
	// Trusted reports whether a peer is exempt from StrangersMax.
	Trusted func(identity.PublicKey) bool
}

// Greeting is the payload of both handshake messages.
type Greeting struct {
	Incarnation uint32 // changes when the cell restarts
	Revocations uint64 // digest of the revocations that the cell knows
}

// Stats holds cumulative counters.
type Stats struct {
	Initiated, Responded uint64 // handshake messages computed; retransmissions are not counted
	Cookies              uint64 // initiations answered with a cookie because of load
	Dropped              uint64 // initiations that were invalid or over a rate limit
}

// Peer is a cell whose public key is known.
type Peer struct {
	Key identity.PublicKey
	// Greeting comes from the latest confirmed handshake. The caller may update it.
	Greeting
	// Rebooted is set if that handshake showed another incarnation than the one before.
	Rebooted bool

	current     *session   // used for sending; nil if there is none
	confirmed   []*session // accepted for receiving, oldest first
	unconfirmed []*session // answered initiations on which nothing has arrived yet
	initiation  *initiation
	asked       clock.Instant // first request since the last datagram received, or 0
}

type session struct {
	peer          *Peer
	local, remote uint32 // indexes by which each side finds the session
	send, receive cipher.AEAD
	counter       uint32 // of the last datagram sent
	replay        window
	created       clock.Instant
	greeting      Greeting

	// Set on the responder only.
	ephemeral [dhSize]byte // the initiator's; identifies retransmitted initiations
	response  []byte       // nil once the session is confirmed
	source    Source       // of the latest initiation
	proven    bool         // by a cookie or a relay
}

// Table holds a cell's sessions in one cluster.
type Table struct {
	Stats Stats

	config      Config
	peers       map[wire.CellID]*Peer
	sessions    map[uint32]*session // by local index
	initiations map[uint32]*Peer    // by local index
	strangers   []wire.CellID       // oldest first
	flood       floodGuard
	nonce       [chacha20poly1305.NonceSize]byte
}

// New returns an empty table.
func New(config Config) *Table {
	return &Table{
		config:      config,
		peers:       map[wire.CellID]*Peer{},
		sessions:    map[uint32]*session{},
		initiations: map[uint32]*Peer{},
		flood:       newFloodGuard(config.Cluster, config.Entropy),
	}
}

// Peer returns the peer with the given ID, or nil.
func (t *Table) Peer(id wire.CellID) *Peer { return t.peers[id] }

// Len returns the number of sessions.
func (t *Table) Len() int { return len(t.sessions) }

// Add returns the peer with the given key, and creates it if necessary. It returns nil if the key's ID belongs to a
// trusted peer with another key.
func (t *Table) Add(key identity.PublicKey) *Peer {
	if p := t.peers[key.ID()]; p != nil {
		if p.Key == key {
			return p
		}
		if len(p.confirmed) > 0 && t.config.Trusted(p.Key) {
			return nil
		}
		t.Remove(key.ID())
	}

	if !t.config.Trusted(key) {
		t.addStranger(key.ID())
	}

	p := &Peer{Key: key}
	t.peers[key.ID()] = p
	return p
}

func (t *Table) addStranger(id wire.CellID) {
	if len(t.strangers) == StrangersMax {
		oldest := t.strangers[0]
		t.strangers = slices.Delete(t.strangers, 0, 1)
		if p := t.peers[oldest]; p != nil && !t.config.Trusted(p.Key) {
			t.Remove(oldest)
		}
	}
	t.strangers = append(t.strangers, id)
}

// Remove forgets a peer and its keys.
func (t *Table) Remove(id wire.CellID) {
	if p := t.peers[id]; p != nil {
		t.discard(p, func(*session) bool { return true })
		t.endInitiation(p)
		delete(t.peers, id)
	}
}

// discard removes the selected sessions of a peer.
func (t *Table) discard(p *Peer, selected func(*session) bool) {
	remove := func(s *session) bool {
		if !selected(s) {
			return false
		}
		delete(t.sessions, s.local)
		if p.current == s {
			p.current = nil
		}
		return true
	}

	p.confirmed = slices.DeleteFunc(p.confirmed, remove)
	p.unconfirmed = slices.DeleteFunc(p.unconfirmed, remove)
}

// Sweep forgets expired keys, and the peers that have none left. Call it about once a minute.
func (t *Table) Sweep(now clock.Instant) {
	for id, p := range t.peers { // the order does not affect the result
		t.discard(p, func(s *session) bool { return s.expired(now) })
		if p.initiation != nil && p.initiation.expired(now) {
			t.endInitiation(p)
		}
		if len(p.confirmed)+len(p.unconfirmed) == 0 && p.initiation == nil {
			delete(t.peers, id)
		}
	}
}

func (s *session) expired(now clock.Instant) bool {
	if s.response != nil {
		return now.Sub(s.created) >= unconfirmedLifetime
	}
	return now.Sub(s.created) >= RejectAfter
}

// confirm makes s the session for sending.
func (t *Table) confirm(s *session) {
	p := s.peer
	if len(p.confirmed) == sessionsPerPeer {
		oldest := p.confirmed[0]
		t.discard(p, func(other *session) bool { return other == oldest })
	}

	p.unconfirmed = slices.DeleteFunc(p.unconfirmed, func(other *session) bool { return other == s })
	p.confirmed = append(p.confirmed, s)
	s.response = nil
	p.current = s
	p.Rebooted = p.Incarnation != 0 && p.Incarnation != s.greeting.Incarnation
	p.Greeting = s.greeting
	p.asked = 0
}

// Ready reports whether Seal may be called for the peer, which may be nil.
func (p *Peer) Ready(now clock.Instant) bool {
	if p == nil || p.current == nil {
		return false
	}
	return !p.current.expired(now) && p.current.counter < rejectCounter
}

// RenewalDue reports whether a ready peer should be sent an initiation.
func (p *Peer) RenewalDue(now clock.Instant) bool {
	unanswered := p.asked != 0 && now.Sub(p.asked) >= renewUnanswered
	return unanswered || now.Sub(p.current.created) >= RenewAfter || p.current.counter >= renewCounter
}

// Asked records that the peer was sent a message that it should answer.
func (p *Peer) Asked(now clock.Instant) {
	if p.asked == 0 {
		p.asked = now
	}
}

// Restarted stops sending on the current session, because the peer has probably lost it.
func (p *Peer) Restarted() { p.current = nil }

// NoSession handles the peer's claim that it has no session with the given index.
func (p *Peer) NoSession(now clock.Instant, index uint32) {
	if s := p.current; s != nil && s.remote == index && now.Sub(s.created) >= noSessionGrace {
		p.Restarted()
	}
}

// Index returns the receiver's session index in a sealed datagram.
func Index(datagram []byte) uint32 { return binary.BigEndian.Uint32(datagram[len(datagram)-8:]) }

// Seal authenticates datagram for a ready peer, encrypts all but its first clear bytes in place, and appends the
// trailer. It does not allocate if datagram has wire.TrailerSize bytes of spare capacity.
func (t *Table) Seal(p *Peer, datagram []byte, clear int) []byte {
	s := p.current
	s.counter++
	binary.BigEndian.PutUint32(t.nonce[8:], s.counter)
	sealed := s.send.Seal(datagram[:clear], t.nonce[:], datagram[clear:], datagram[:clear])
	sealed = binary.BigEndian.AppendUint32(sealed, s.remote)
	return binary.BigEndian.AppendUint32(sealed, s.counter)
}

// Opened describes an authentic datagram.
type Opened struct {
	Peer *Peer
	// First is set if the datagram confirmed a session. The peer has then received the response that went to Source.
	First  bool
	Source Source
}

// Open authenticates a result of Seal and decrypts it in place. datagram must hold at least clear bytes and a trailer.
// After an error the table is unchanged and the encrypted part is undefined. Open allocates only for the first datagram
// of a session.
func (t *Table) Open(now clock.Instant, datagram []byte, clear int) (Opened, error) {
	s := t.sessions[Index(datagram)]
	if s == nil || s.expired(now) {
		return Opened{}, ErrUnknown
	}

	counter := binary.BigEndian.Uint32(datagram[len(datagram)-4:])
	if !s.replay.fresh(uint64(counter)) {
		return Opened{}, ErrReplayed
	}

	binary.BigEndian.PutUint32(t.nonce[8:], counter)
	if _, err := s.receive.Open(datagram[:clear], t.nonce[:], datagram[clear:len(datagram)-8], datagram[:clear]); err != nil {
		return Opened{}, ErrForged
	}

	s.replay.mark(uint64(counter))
	s.peer.asked = 0
	opened := Opened{Peer: s.peer, First: s.response != nil, Source: s.source}
	if opened.First {
		t.confirm(s)
	}

	return opened, nil
}
