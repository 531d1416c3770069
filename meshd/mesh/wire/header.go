package wire

import "encoding/binary"

// typeNames lists the message types of this version; a type without a name is unknown.
var typeNames = [256]string{
	TypePing: "PING", TypePong: "PONG", TypeFindNode: "FIND_NODE", TypeNodes: "NODES",
	TypeDelta: "CRDT_DELTA", TypeDeltaAck: "CRDT_DELTA_ACK", TypeSegment: "SEGMENT",
	TypeAEBegin: "AE_BEGIN", TypeAEState: "AE_STATE", TypeAEEnd: "AE_END",
	TypePingReq: "PING_REQ", TypePingReqAck: "PING_REQ_ACK", TypeLeave: "LEAVE",
	TypePunchReq: "PUNCH_REQ", TypePunchSyn: "PUNCH_SYN", TypePunchKeep: "PUNCH_KEEPALIVE",
	TypeStreamOpen: "STREAM_OPEN", TypeStreamData: "STREAM_DATA", TypeStreamClose: "STREAM_CLOSE",
	TypeStreamAck: "STREAM_ACK", TypeRelayOffer: "RELAY_OFFER",
	TypeAEMerkleReq: "AE_MERKLE_REQ", TypeAEMerkleResp: "AE_MERKLE_RESP", TypeAEVector: "AE_VV",
	TypeVolumeRequest: "VOL_REPL_REQ", TypeVolumeChunk: "VOL_REPL_CHUNK", TypeVolumeDone: "VOL_REPL_DONE",
	TypeVolume: "VOLUME", TypeSyncVolume: "SYNC_VOLUME",
	TypeGatewayQuery: "GW_QUERY", TypeGatewayAnswer: "GW_ANSWER",
	TypeAddressQuery: "ADDRESS_QUERY", TypeAddressProof: "ADDRESS_PROOF",
	TypeGatewayClaim: "GW_CLAIM", TypeJoin: "JOIN", TypeJoinReply: "JOIN_REPLY",
	TypeInitiation: "INITIATION", TypeResponse: "RESPONSE", TypeCookie: "COOKIE", TypeNoSession: "NO_SESSION",
	TypeIdentify: "IDENTIFY", TypeDialBack: "DIAL_BACK", TypeBriefing: "BRIEFING", TypeBriefingAck: "BRIEFING_ACK",
}

// Known reports whether this version supports the message type.
func (t Type) Known() bool { return typeNames[t] != "" }

// String returns the message type's name, or "UNKNOWN".
func (t Type) String() string {
	if t.Known() {
		return typeNames[t]
	}
	return "UNKNOWN"
}

// Plain reports whether messages of type t belong to no session. They have no trailer.
func (t Type) Plain() bool { return t >= TypeJoin && t <= TypeDialBack }

// Relayable reports whether stream relays forward type t, in which case the source address need not be the sender's.
func (t Type) Relayable() bool {
	switch t {
	case TypeStreamOpen, TypeStreamData, TypeStreamClose, TypeStreamAck,
		TypeVolumeRequest, TypeVolumeChunk, TypeVolumeDone:
		return true
	}
	return false
}

// ParseHeader calls Supported.ParseHeader.
func ParseHeader(datagram []byte) (header Header, payload, trailer []byte, err error) {
	return Supported.ParseHeader(datagram)
}

// ParseHeader splits a datagram into header, payload and trailer. The trailer is empty if the datagram is unsealed,
// and otherwise TrailerSize bytes. The header is valid even with ErrVersion or ErrType.
// Plain messages are the same in all versions and carry the sender's highest version.
func (v Versions) ParseHeader(datagram []byte) (header Header, payload, trailer []byte, err error) {
	if len(datagram) < HeaderSize {
		return Header{}, nil, nil, ErrShort
	}
	if len(datagram) > DatagramMax {
		return Header{}, nil, nil, ErrLong
	}

	header = Header{
		Version:       datagram[0],
		Type:          Type(datagram[1]),
		PayloadLength: binary.BigEndian.Uint16(datagram[2:]),
		Sender:        CellID(binary.BigEndian.Uint64(datagram[4:])),
		Nonce:         binary.BigEndian.Uint32(datagram[12:]),
	}
	if !v.Includes(header.Version) && (header.Version == 0 || !header.Type.Plain()) {
		return header, nil, nil, ErrVersion
	}

	if !header.Type.Known() {
		return header, nil, nil, ErrType
	}

	end := HeaderSize + int(header.PayloadLength)
	if end > len(datagram) {
		return header, nil, nil, ErrLength
	}

	trailer = datagram[end:]
	if len(trailer) != 0 && (len(trailer) != TrailerSize || header.Type.Plain()) {
		return header, nil, nil, ErrTrailer
	}
	if !header.Sender.Valid() {
		return header, nil, nil, ErrCell
	}

	return header, datagram[HeaderSize:end:end], trailer, nil
}

// AppendHeader appends the 16-byte header. Version 0 selects the current version. It panics on an invalid sender, type
// or payload length.
func AppendHeader(dst []byte, h Header) []byte {
	if h.PayloadLength > PayloadMax || !h.Type.Known() || !h.Sender.Valid() {
		panic("wire: invalid header: type " + h.Type.String() + " sender " + h.Sender.String())
	}
	if h.Version == 0 {
		h.Version = Version
	}

	dst = append(dst, h.Version, byte(h.Type))
	dst = binary.BigEndian.AppendUint16(dst, h.PayloadLength)
	dst = binary.BigEndian.AppendUint64(dst, uint64(h.Sender))
	return binary.BigEndian.AppendUint32(dst, h.Nonce)
}
