package identitytest

import (
	"math/rand/v2"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/session"
	"colloid.net/meshd/mesh/wire"
)

// Speaker is a scripted peer that has a session with one cell.
type Speaker struct {
	table  *session.Table
	peer   *session.Peer
	buffer []byte
}

// NewSpeaker performs a handshake as self with the cell that has the given key and sessions.
func NewSpeaker(now clock.Instant, self identity.Identity, cluster seal.Key, cell identity.PublicKey, sessions *session.Table) *Speaker {
	seed := self.Public()
	seed[len(seed)-1] += byte(sessions.Stats.Responded) // a repeated ephemeral key would count as a retransmission
	random := rand.NewChaCha8(seed)

	table := session.New(session.Config{
		Identity: self, Cluster: cluster,
		Entropy:  func(p []byte) { _, _ = random.Read(p) },
		Greeting: func() session.Greeting { return session.Greeting{} },
		Trusted:  func(identity.PublicKey) bool { return true },
	})

	initiation := table.Initiate(now, table.Add(cell))
	_, response := sessions.Respond(now, session.Source{}, self.Public().ID(), initiation)
	peer := table.Finish(now, response)
	if peer == nil {
		panic("identitytest: the cell refused the handshake")
	}

	return &Speaker{table: table, peer: peer, buffer: make([]byte, 0, wire.DatagramMax)}
}

// Seal returns an authentic datagram with any header, even one of an unknown type. It is valid until the next call.
func (s *Speaker) Seal(header wire.Header, payload []byte) []byte {
	kind := header.Type
	header.Type = wire.TypePing
	header.PayloadLength = uint16(len(payload))
	datagram := append(wire.AppendHeader(s.buffer[:0], header), payload...)
	datagram[1] = byte(kind)
	return s.table.Seal(s.peer, datagram, wire.HeaderSize)
}

// Envelope returns an authentic relay envelope around any bytes. It is valid until the next call.
func (s *Speaker) Envelope(kind wire.Type, target wire.CellID, inner []byte) []byte {
	envelope := append(wire.AppendRelay(s.buffer[:0], kind, target), inner...)
	return s.table.Seal(s.peer, envelope, len(envelope))
}
