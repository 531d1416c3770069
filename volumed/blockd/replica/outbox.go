package replica

import (
	"slices"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"colloid.net/volumed/blockd/store"
)

// outboxMax limits the messages that wait for a read of the log, for one follower.
const outboxMax = 1024

// outbox is the part of a replica that sends Raft's messages.
type outbox struct {
	*Replica
	waiting map[uint64][]*pb.Message // by follower
}

// send sends a message from Raft. Entries that have to be read from the disk first hold up the later entries for the same
// follower, which would reject them, but no heartbeat and no other follower.
func (o *outbox) send(m *pb.Message) {
	to := m.GetTo()
	waiting := o.waiting[to]
	switch {
	case m.GetType() != pb.MsgApp:
		o.transmit(m)
	case len(waiting) >= outboxMax:
		o.raft.ReportUnreachable(to)
	case len(waiting) > 0:
		o.waiting[to] = append(waiting, m)
	case slices.ContainsFunc(m.Entries, store.IsStub):
		o.waiting[to] = []*pb.Message{m}
		reading := o.store.BeginLogRead(m.Entries)
		o.inBackground(reading.Run, func() error { return o.resumeSending(to, reading) })
	default:
		o.transmit(m)
	}
}

// resumeSending completes the first message that waits for a follower, and sends those that are then ready.
func (o *outbox) resumeSending(to uint64, reading *store.LogReading) error {
	waiting := o.waiting[to]
	delete(o.waiting, to)

	entries, err := reading.Finish()
	if err == raft.ErrCompacted {
		o.raft.ReportUnreachable(to) // Raft probes the follower again, and finds that it needs a copy
		return nil
	} else if err != nil {
		return err
	}

	waiting[0].Entries = entries
	for _, m := range waiting {
		o.send(m)
	}

	return nil
}

func (o *outbox) transmit(m *pb.Message) {
	message := &Message{From: o.id, To: m.GetTo(), Acknowledged: o.acknowledgedBy(m.GetTo()), Raft: m}

	// A follower applies a change of the members only when it hears of the commit. Until then, it may be unable to
	// replace this leader.
	message.isUrgent = o.members.hasRecentChange()

	if !o.post(message) {
		o.raft.ReportUnreachable(m.GetTo())
		return
	}

	for _, e := range m.Entries {
		o.pacer.noteSent(m.GetTo(), len(e.Data))
	}
}
