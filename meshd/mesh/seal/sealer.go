package seal

import (
	"crypto/cipher"
	"encoding/binary"
	"fmt"

	"golang.org/x/crypto/chacha20poly1305"

	"colloid.net/meshd/mesh/wire"
)

const (
	counterSize = 8
	tagSize     = chacha20poly1305.Overhead
	nonceSize   = chacha20poly1305.NonceSize
	// incarnationMax keeps incarnation<<40 within 64 bits.
	incarnationMax = 1<<(64-wire.CounterBits) - 1
)

// Assert that the trailer consists of exactly the counter and the tag.
var _ [wire.TrailerSize]byte = [counterSize + tagSize]byte{}

// Sealer seals the datagrams of one cell.
type Sealer struct {
	self    wire.CellID
	aead    cipher.AEAD
	counter uint64 // counter of the last sealed datagram
	last    uint64 // the greatest counter of this incarnation
	nonce   [nonceSize]byte
}

// NewSealer returns a sealer for one run of a cell. The incarnation must be durable and never used before with this key
// and ID. It panics on a zero key, a reserved ID or an incarnation above 24 bits.
func NewSealer(k Key, self wire.CellID, incarnation uint32) *Sealer {
	if !self.Valid() || incarnation > incarnationMax {
		panic(fmt.Sprintf("seal: invalid sender: cell %s, incarnation %d", self, incarnation))
	}
	first := uint64(incarnation) << wire.CounterBits
	s := &Sealer{self: self, counter: first, last: first + (1<<wire.CounterBits - 1)}
	s.Rekey(k)
	return s
}

// Rekey switches to k. The counter continues, so returning to an earlier key is safe.
func (s *Sealer) Rekey(k Key) { s.aead = newAEAD(newSenderKeys(k).of(s.self)) }

func newAEAD(key []byte) cipher.AEAD {
	aead, err := chacha20poly1305.New(key)
	if err != nil {
		panic("seal: " + err.Error())
	}
	return aead
}

// Counter returns the counter of the last sealed datagram.
func (s *Sealer) Counter() uint64 { return s.counter }

// Seal encrypts the payload of datagram in place and appends the trailer. It does not allocate if datagram has
// wire.TrailerSize bytes of spare capacity. It panics if the header has the wrong length or sender, the payload exceeds
// wire.SealedPayloadMax, or the incarnation's 2^40 counters are exhausted.
func (s *Sealer) Seal(datagram []byte) []byte {
	if len(datagram) >= wire.HeaderSize && wire.CellID(binary.BigEndian.Uint64(datagram[4:])) != s.self {
		panic(fmt.Sprintf("seal: cell %s cannot seal another sender's datagram", s.self))
	}
	return s.seal(datagram, wire.TrailerSize)
}

// SealHop seals a relayed STREAM_OPEN. The header keeps the originator's ID, and this cell's ID follows the trailer so
// that the next hop can select the key.
func (s *Sealer) SealHop(datagram []byte) []byte {
	if len(datagram) < wire.HeaderSize || wire.Type(datagram[1]) != wire.TypeStreamOpen ||
		wire.CellID(binary.BigEndian.Uint64(datagram[4:])) == s.self {
		panic(fmt.Sprintf("seal: cell %s can relay only another cell's STREAM_OPEN", s.self))
	}
	return binary.BigEndian.AppendUint64(s.seal(datagram, wire.HopTrailerSize), uint64(s.self))
}

func (s *Sealer) seal(datagram []byte, trailerSize int) []byte {
	size := len(datagram)
	if size < wire.HeaderSize || size > wire.DatagramMax-wire.RelayHeadSize-trailerSize ||
		int(binary.BigEndian.Uint16(datagram[2:])) != size-wire.HeaderSize {
		panic(fmt.Sprintf("seal: cell %s cannot seal a datagram of %d bytes with this header", s.self, size))
	}
	if s.counter == s.last {
		panic(fmt.Sprintf("seal: cell %s has exhausted the nonce counter of this incarnation", s.self))
	}
	s.counter++
	binary.BigEndian.PutUint64(s.nonce[nonceSize-counterSize:], s.counter)
	header := datagram[:wire.HeaderSize]
	sealed := s.aead.Seal(header, s.nonce[:], datagram[wire.HeaderSize:], header)
	// Move the tag, which the AEAD wrote directly after the payload, to make space for the counter.
	sealed = append(sealed, s.nonce[nonceSize-counterSize:]...)
	trailer := sealed[size:]
	copy(trailer[counterSize:], trailer[:tagSize])
	copy(trailer, s.nonce[nonceSize-counterSize:])
	return sealed
}
