// Package wire defines the datagram formats that cells exchange.
//
// Integers are big-endian and unpadded. Parsers validate every length, reject non-canonical input and do not allocate;
// their results alias the datagram. For every message, Parse(Append(x)) = x and Append(Parse(b)) = b.
//
//	offset  0        1     2            4          12         16
//	        version  type  payload_len  sender_id  msg_nonce  payload ... [trailer 24]
package wire

import (
	"fmt"
	"net/netip"
)

// Protocol limits.
const (
	Version     = 0x01
	Port        = 12421
	HeaderSize  = 16
	TrailerSize = 24   // AEAD tag, session index and counter; see package session
	DatagramMax = 1200 // RES-2
	PayloadMax  = DatagramMax - HeaderSize
	// SealedPayloadMax leaves space for the trailer and a relay's envelope.
	SealedPayloadMax = PayloadMax - TrailerSize - RelayOverhead
	ValueMax         = 512
	// LargeValueMax replaces ValueMax for the keys that schema.Fits selects. Their records may need segments.
	LargeValueMax = 16 << 10
	ProofMax      = 384 // see AppendSignedEntry
	// WriterProofSize is the size of a public key and a signature. A proof of this size has no rank: it only shows who
	// wrote one of a key's concurrent values. A member status has one for each reporter.
	WriterProofSize = 96
	NameMax         = 96
	FrameContextMax = 32 // context dots per frame; larger contexts span frames
	ContactSize     = 28
	DotSize         = 16
)

// Type is the message type in the header.
type Type uint8

// Message types.
const (
	TypePing          Type = 0x01
	TypePong          Type = 0x02
	TypeFindNode      Type = 0x03
	TypeNodes         Type = 0x04
	TypeDelta         Type = 0x05
	TypeDeltaAck      Type = 0x06
	TypeAEBegin       Type = 0x07
	TypeAEState       Type = 0x08
	TypeAEEnd         Type = 0x09
	TypePingReq       Type = 0x0A
	TypePingReqAck    Type = 0x0B
	TypeLeave         Type = 0x0C
	TypePunchReq      Type = 0x0D
	TypePunchSyn      Type = 0x0E
	TypePunchKeep     Type = 0x0F
	TypeStreamOpen    Type = 0x10
	TypeStreamData    Type = 0x11
	TypeStreamClose   Type = 0x12
	TypeStreamAck     Type = 0x13
	TypeRelayOffer    Type = 0x14
	TypeAEMerkleReq   Type = 0x15
	TypeAEMerkleResp  Type = 0x16
	TypeAEVector      Type = 0x17
	TypeBriefing      Type = 0x1A // admissions and revocations; see package transport
	TypeBriefingAck   Type = 0x1B
	TypeSegment       Type = 0x1C // a part of a large CRDT_DELTA or AE_STATE
	TypeVolumeRequest Type = 0x20
	TypeVolumeChunk   Type = 0x21
	TypeVolumeDone    Type = 0x22
	TypeVolume        Type = 0x23 // leases and votes; see package volume
	TypeSyncVolume    Type = 0x24 // an operator's request for another cell; see package syncvolume
	TypeGatewayClaim  Type = 0x30
	TypeGatewayQuery  Type = 0x31
	TypeGatewayAnswer Type = 0x32
	TypeAddressQuery  Type = 0x38 // a token, sent to an address that the receiver claims; see package network
	TypeAddressProof  Type = 0x39 // that token
	TypeJoin          Type = 0x40 // Noise handshake, joiner to seed
	TypeJoinReply     Type = 0x41
	TypeInitiation    Type = 0x42 // Noise handshake between members; see package session
	TypeResponse      Type = 0x43
	TypeCookie        Type = 0x44
	TypeNoSession     Type = 0x45 // the nonce is a session index that the sender does not know
	TypeIdentify      Type = 0x46
	TypeDialBack      Type = 0x47 // unsolicited, so it cannot have a session; the nonce authenticates it
)

// CellID identifies a cell. Zero and all ones are reserved.
type CellID uint64

// String returns the canonical form: 16 lowercase hexadecimal digits.
func (c CellID) String() string {
	const digits = "0123456789abcdef"
	var text [16]byte
	for i := range text {
		text[i] = digits[c>>(60-4*i)&0xf]
	}
	return string(text[:])
}

// ParseCellID parses the canonical form of a valid ID.
func ParseCellID(s string) (CellID, error) {
	c, ok := DecodeCellID(s)
	if !ok {
		return 0, fmt.Errorf("cell id %q: want 16 lower-case hexadecimal digits, neither all 0 nor all f", s)
	}
	return c, nil
}

// DecodeCellID is like ParseCellID but does not allocate.
func DecodeCellID[T ~string | ~[]byte](text T) (CellID, bool) {
	if len(text) != 16 {
		return 0, false
	}

	var c CellID
	for i := range 16 {
		digit := text[i]
		switch {
		case digit >= '0' && digit <= '9':
			c = c<<4 | CellID(digit-'0')
		case digit >= 'a' && digit <= 'f':
			c = c<<4 | CellID(digit-'a'+10)
		default:
			return 0, false
		}
	}

	return c, c.Valid()
}

// Valid reports whether c may name a cell.
func (c CellID) Valid() bool { return c != 0 && c != ^CellID(0) }

// Reach describes how peers can reach a cell: publicly, by hole punching, or through a relay.
type Reach uint8

// Reachability classes, best first after ReachUnknown.
const (
	ReachUnknown Reach = 0
	ReachPublic  Reach = 1
	ReachPunched Reach = 2
	ReachRelayed Reach = 3
)

var reachNames = [...]string{"unknown", "public", "punched", "relayed"}

// String returns the name of r, or "unknown".
func (r Reach) String() string {
	if int(r) >= len(reachNames) {
		return reachNames[0]
	}
	return reachNames[r]
}

// Header is the 16-byte common header.
type Header struct {
	Version       uint8
	Type          Type
	PayloadLength uint16
	Sender        CellID
	Nonce         uint32
}

// Dot identifies a write. Sequence is the actor's 24-bit incarnation << 40 | counter.
type Dot struct {
	Actor    CellID
	Sequence uint64
}

// CounterBits is the width of the counter part of a sequence.
const CounterBits = 40

// Incarnation returns the run of the actor that issued the dot.
func (d Dot) Incarnation() uint32 { return uint32(d.Sequence >> CounterBits) }

// Contact is a cell's ID and address. Its encoding takes 28 bytes.
type Contact struct {
	ID      CellID
	Address netip.AddrPort // IPv4 is kept unmapped
	Reach   Reach
	Flags   uint8 // see package schema for the bits
}

// Record carries a register, or a fragment that is itself a valid older state of it. CRDT_DELTA, AE_STATE and snapshots
// all use it.
//
// Entries holds EntryCount tuples of actor (8 bytes), sequence (8), lengths (2), value and proof. The low 10 bits of
// lengths count the value's bytes, and the high 6 bits the proof's 8-byte words. For a value above ValueMax, the low bits
// are all set, and two bytes before the value hold its size. Context holds (actor, sequence) pairs
// and includes every entry's dot. Both are strictly sorted by actor. The Record does not own these slices.
//
// ParseDelta assembles its entry in a buffer kept in the Record, so reusing a Record avoids allocation. Copies share
// that buffer; do not parse into both.
type Record struct {
	KeyHash    uint64
	Name       []byte
	EntryCount int
	Entries    []byte
	Context    []byte

	entry []byte // buffer reused by ParseDelta
}
