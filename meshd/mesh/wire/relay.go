package wire

import "encoding/binary"

// A relayed datagram travels unmodified inside an envelope. Each hop authenticates the whole envelope with its session
// with the next, so only members can use a relay, and the relay learns nothing but the inner header.
//
//	offset  0        1     2       10
//	        version  kind  target  datagram ... trailer
const (
	RelayHeadSize = 10
	RelayOverhead = RelayHeadSize + TrailerSize
)

// Relay header kinds. They occupy the message type field but are not message types.
const (
	// RelayFirst comes directly from the sender. The relay may forward it to a second relay near the target.
	RelayFirst Type = 0x18
	// RelayLast has already been relayed and may be forwarded only to the target.
	RelayLast Type = 0x19
)

// IsRelay reports whether a datagram claims to be a relayed one.
func IsRelay(datagram []byte) bool {
	return len(datagram) >= 2 && (Type(datagram[1]) == RelayFirst || Type(datagram[1]) == RelayLast)
}

// AppendRelay appends the ten bytes that go in front of a sealed datagram for target. It panics on
// anything but the two kinds and a valid target.
func AppendRelay(dst []byte, kind Type, target CellID) []byte {
	isRelayKind := kind == RelayFirst || kind == RelayLast
	if !isRelayKind || !target.Valid() {
		panic("wire: invalid relay header of kind " + kind.String() + " for cell " + target.String())
	}
	dst = append(dst, Version, byte(kind))
	return binary.BigEndian.AppendUint64(dst, uint64(target))
}

// ParseRelay splits a relayed datagram. inner is at least a header long. Nothing has been authenticated.
func ParseRelay(datagram []byte) (kind Type, target CellID, inner []byte, err error) {
	if len(datagram) < RelayHeadSize+HeaderSize+TrailerSize {
		return 0, 0, nil, ErrShort
	}
	if len(datagram) > DatagramMax {
		return 0, 0, nil, ErrLong
	}
	if datagram[0] != Version {
		return 0, 0, nil, ErrVersion
	}
	if !IsRelay(datagram) {
		return 0, 0, nil, ErrType
	}

	target = CellID(binary.BigEndian.Uint64(datagram[2:]))
	if !target.Valid() {
		return 0, 0, nil, ErrCell
	}

	return Type(datagram[1]), target, datagram[RelayHeadSize : len(datagram)-TrailerSize], nil
}
