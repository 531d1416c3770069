package wire

import "encoding/binary"

// Payload sizes of the hole punching messages.
const (
	PunchReqSize = ContactSize + 8
	PunchSynSize = 8
)

// PUNCH_REQ subtypes, carried in Target.Flags. A is the initiator and B its peer.
const (
	// PunchAsk (A to coordinator) requests an introduction to B.
	PunchAsk = 0
	// PunchGo (coordinator to B) invites B to punch to A's observed address.
	PunchGo = 1
	// PunchDial (A to coordinator) requests a dial-back from a port that A never sent to.
	PunchDial = 2
	// PunchDialGo (coordinator to B) requests that DIAL_BACK. Its nonce is the low half of the rendezvous.
	PunchDialGo = 3
	// PunchAccept (B to coordinator) accepts a PunchGo.
	PunchAccept = 4
	// PunchStart (coordinator to A) follows PunchAccept and starts A's punching.
	PunchStart = 5
)

// PunchReq is the payload of PUNCH_REQ. Target is the other party; in messages from the coordinator it has the observed
// address. Unknown subtypes are ignored.
type PunchReq struct {
	Target     Contact
	Rendezvous uint64 // echoed in both sides' PUNCH_SYN
}

// AppendPunchReq appends the payload of PUNCH_REQ.
func AppendPunchReq(dst []byte, p PunchReq) []byte {
	return binary.BigEndian.AppendUint64(AppendContact(dst, p.Target), p.Rendezvous)
}

// ParsePunchReq decodes the payload of PUNCH_REQ.
func ParsePunchReq(payload []byte, o Options) (PunchReq, error) {
	if len(payload) != PunchReqSize {
		return PunchReq{}, ErrLength
	}
	target, err := ParseContact(payload[:ContactSize], o)
	if err != nil {
		return PunchReq{}, err
	}
	return PunchReq{target, binary.BigEndian.Uint64(payload[ContactSize:])}, nil
}

// AppendPunchSyn appends the payload of PUNCH_SYN.
func AppendPunchSyn(dst []byte, rendezvous uint64) []byte {
	return binary.BigEndian.AppendUint64(dst, rendezvous)
}

// ParsePunchSyn decodes the payload of PUNCH_SYN.
func ParsePunchSyn(payload []byte) (rendezvous uint64, err error) {
	if len(payload) != PunchSynSize {
		return 0, ErrLength
	}
	return binary.BigEndian.Uint64(payload), nil
}
