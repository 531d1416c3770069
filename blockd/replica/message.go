package replica

import (
	"bytes"
	"encoding/gob"
	"errors"

	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// Message travels between two replicas of a volume. Exactly one of its pointers is set.
type Message struct {
	From, To uint64 // not encoded, because a connection joins two fixed replicas
	Raft     *pb.Message
	Request  *CopyRequest
	Reply    *CopyReply
}

// Deferrable reports whether the message may wait for the next one. That holds for the notice of a new commit index
// that follows each flush, and delaying it halves the packets of a database's commit.
func (m *Message) Deferrable() bool {
	return m.Raft != nil && m.Raft.GetType() == pb.MsgApp && len(m.Raft.Entries) == 0
}

// The first byte of an encoded message.
const (
	formatRaft = iota + 1
	formatCopy
)

// copyMessage is the body of formatCopy.
type copyMessage struct {
	Request *CopyRequest
	Reply   *CopyReply
}

// Append appends the encoding of m to p.
func (m *Message) Append(p []byte) ([]byte, error) {
	if m.Raft != nil {
		return proto.MarshalOptions{}.MarshalAppend(append(p, formatRaft), m.Raft)
	}
	buffer := bytes.NewBuffer(append(p, formatCopy))
	err := gob.NewEncoder(buffer).Encode(copyMessage{m.Request, m.Reply})
	return buffer.Bytes(), err
}

// DecodeMessage decodes the result of Append. The message shares no memory with p.
func DecodeMessage(p []byte) (*Message, error) {
	if len(p) > 0 && p[0] == formatRaft {
		m := &Message{Raft: &pb.Message{}}
		return m, proto.Unmarshal(p[1:], m.Raft)
	}
	var body copyMessage
	if len(p) == 0 || p[0] != formatCopy || gob.NewDecoder(bytes.NewReader(p[1:])).Decode(&body) != nil {
		return nil, errors.New("malformed message")
	}
	if (body.Request == nil) == (body.Reply == nil) {
		return nil, errors.New("malformed message: expected a request or a reply")
	}
	return &Message{Request: body.Request, Reply: body.Reply}, nil
}
