package replica

import (
	"bytes"
	"encoding/binary"
	"encoding/gob"
	"errors"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"colloid.net/volumed/blockd/store"
)

// Message travels between two replicas of a volume. At most one of the pointers after Lineage is set.
type Message struct {
	From, To uint64 // not encoded, because a connection joins two fixed replicas
	// Acknowledged is the sender's store.Member.Acknowledged for the receiver, or 0.
	Acknowledged uint64
	// isUrgent keeps the message from being deferred. It is not encoded.
	isUrgent bool
	// Lineage is nil unless the sender's volume has a casting vote.
	Lineage *Lineage

	Raft     *pb.Message
	Request  *CopyRequest
	Reply    *CopyReply
	Reminder *Reminder

	RepairRequest *RepairRequest
	RepairReply   *RepairReply

	// These concern the replica's files, and are for its Space.
	SpaceRequest *SpaceRequest
	SpaceOffer   *SpaceOffer

	// Heartbeat is for a host, whose driver passes its beats to the replicas.
	Heartbeat *Heartbeat
}

// Reminder tells a member how far a replica that has no leader has applied the log.
type Reminder struct {
	// These fields are those of the sender's store.State.
	Index, Term  uint64
	MembersIndex uint64
	// CurrentTerm is the sender's Raft term. The entry at Index was committed in this term or an earlier one.
	CurrentTerm uint64
}

// Deferrable reports whether the message may wait for the next one. That holds for the notice of a new commit index
// that follows each flush, and delaying it halves the packets of a database's commit.
func (m *Message) Deferrable() bool {
	isNotice := m.Raft != nil && m.Raft.GetType() == pb.MsgApp && len(m.Raft.Entries) == 0
	return isNotice && !m.isUrgent
}

// Supersedes reports whether the message makes an earlier deferrable one needless. Every append carries the commit index.
func (m *Message) Supersedes() bool { return m.Raft.GetType() == pb.MsgApp }

// IsHeartbeat reports whether the message is a heartbeat or the answer to one. A lease depends on those, so the driver must
// not queue them behind data.
func (m *Message) IsHeartbeat() bool {
	kind := m.Raft.GetType()
	return m.Heartbeat != nil || kind == pb.MsgHeartbeat || kind == pb.MsgHeartbeatResp
}

// An encoded message starts with its format in one byte, and Acknowledged in 64 bits, little-endian.
const messageHeaderSize = 9

// withLineage is set in the format if a Lineage precedes the body: its Position, the length of Won in one byte, and Won.
const withLineage = 0x80

const (
	formatRaft = iota + 1
	formatCopy
	formatReminder     // the body is a Reminder, little-endian, or is empty
	formatSpaceRequest // the body is that of the type, little-endian
	formatSpaceOffer
	formatHeartbeat // the body is a heartbeatHeader and then the beats, little-endian
)

type heartbeatHeader struct {
	Sent     time.Duration
	IsAnswer bool
	RoomMiB  uint32
}

// copyMessage is the body of formatCopy.
type copyMessage struct {
	Request       *CopyRequest
	Reply         *CopyReply
	RepairRequest *RepairRequest
	RepairReply   *RepairReply
}

func (m *Message) appendHeader(p []byte, format byte) []byte {
	l := m.Lineage
	if l == nil {
		return binary.LittleEndian.AppendUint64(append(p, format), m.Acknowledged)
	}

	// Values of a fixed size always encode.
	p = binary.LittleEndian.AppendUint64(append(p, format|withLineage), m.Acknowledged)
	p, _ = binary.Append(p, binary.LittleEndian, &l.Position)
	p, _ = binary.Append(append(p, byte(len(l.Won))), binary.LittleEndian, l.Won)
	return p
}

func decodeLineage(p []byte) (l *Lineage, rest []byte, err error) {
	l = &Lineage{}
	n, err := binary.Decode(p, binary.LittleEndian, &l.Position)
	if err != nil || n == len(p) {
		return nil, nil, errors.New("malformed message: the lineage is too short")
	}

	l.Won = make([]store.Ticket, p[n])
	rest = p[n+1:]
	n, err = binary.Decode(rest, binary.LittleEndian, l.Won)
	if err != nil {
		return nil, nil, errors.New("malformed message: a ticket is missing")
	}
	return l, rest[n:], nil
}

// Append appends the encoding of m to p.
func (m *Message) Append(p []byte) ([]byte, error) {
	header := func(format byte) []byte { return m.appendHeader(p, format) }
	if m.Raft != nil {
		return proto.MarshalOptions{}.MarshalAppend(header(formatRaft), m.Raft)
	}
	if m.Reminder != nil {
		return binary.Append(header(formatReminder), binary.LittleEndian, m.Reminder)
	}
	if m.SpaceRequest != nil {
		return binary.Append(header(formatSpaceRequest), binary.LittleEndian, m.SpaceRequest)
	}
	if m.SpaceOffer != nil {
		return binary.Append(header(formatSpaceOffer), binary.LittleEndian, m.SpaceOffer)
	}
	if h := m.Heartbeat; h != nil {
		encoded, _ := binary.Append(header(formatHeartbeat), binary.LittleEndian, heartbeatHeader{h.Sent, h.IsAnswer, h.RoomMiB})
		return binary.Append(encoded, binary.LittleEndian, h.Beats)
	}

	body := copyMessage{m.Request, m.Reply, m.RepairRequest, m.RepairReply}
	if body == (copyMessage{}) {
		return header(formatReminder), nil
	}

	buffer := bytes.NewBuffer(header(formatCopy))
	err := gob.NewEncoder(buffer).Encode(body)
	return buffer.Bytes(), err
}

// DecodeMessage decodes the result of Append. The message shares no memory with p.
func DecodeMessage(p []byte) (*Message, error) {
	if len(p) < messageHeaderSize {
		return nil, errors.New("malformed message: it is too short")
	}

	m := &Message{Acknowledged: binary.LittleEndian.Uint64(p[1:])}
	format, body := p[0], p[messageHeaderSize:]
	if format&withLineage != 0 {
		var err error
		m.Lineage, body, err = decodeLineage(body)
		if err != nil {
			return nil, err
		}
	}

	switch format &^ withLineage {
	case formatRaft:
		m.Raft = &pb.Message{}
		return m, proto.Unmarshal(body, m.Raft)
	case formatCopy:
		var decoded copyMessage
		err := gob.NewDecoder(bytes.NewReader(body)).Decode(&decoded)
		if err != nil || decoded == (copyMessage{}) {
			return nil, errors.New("malformed message: expected a request or a reply")
		}
		m.Request = decoded.Request
		m.Reply = decoded.Reply
		m.RepairRequest = decoded.RepairRequest
		m.RepairReply = decoded.RepairReply
		return m, nil
	case formatSpaceRequest:
		m.SpaceRequest = &SpaceRequest{}
		_, err := binary.Decode(body, binary.LittleEndian, m.SpaceRequest)
		return m, err
	case formatSpaceOffer:
		m.SpaceOffer = &SpaceOffer{}
		_, err := binary.Decode(body, binary.LittleEndian, m.SpaceOffer)
		return m, err
	case formatHeartbeat:
		var err error
		m.Heartbeat, err = decodeHeartbeat(body)
		return m, err
	case formatReminder:
		if len(body) == 0 {
			return m, nil
		}
		m.Reminder = &Reminder{}
		if _, err := binary.Decode(body, binary.LittleEndian, m.Reminder); err != nil {
			return nil, errors.New("malformed message: the reminder is too short")
		}
		return m, nil
	}

	return nil, errors.New("malformed message: unknown format")
}

func decodeHeartbeat(body []byte) (*Heartbeat, error) {
	var header heartbeatHeader
	n, err := binary.Decode(body, binary.LittleEndian, &header)
	if err != nil {
		return nil, errors.New("malformed message: the heartbeat is too short")
	}

	h := &Heartbeat{Sent: header.Sent, IsAnswer: header.IsAnswer, RoomMiB: header.RoomMiB}
	h.Beats = make([]Beat, (len(body)-n)/binary.Size(Beat{}))
	_, err = binary.Decode(body[n:], binary.LittleEndian, h.Beats)
	return h, err
}
