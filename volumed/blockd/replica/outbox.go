package replica

import (
	"slices"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"colloid.net/volumed/blockd/store"
)

// outboxMax limits the messages that wait for a read of the log, for one follower.
const outboxMax = 1024

// send sends a message from Raft. Entries that have to be read from the disk first hold up the later entries for the same
// follower, which would reject them, but no heartbeat and no other follower.
func (r *Replica) send(m *pb.Message) {
	to := m.GetTo()
	waiting := r.outboxes[to]
	switch {
	case m.GetType() != pb.MsgApp:
		r.transmit(m)
	case len(waiting) >= outboxMax:
		r.raft.ReportUnreachable(to)
	case len(waiting) > 0:
		r.outboxes[to] = append(waiting, m)
	case slices.ContainsFunc(m.Entries, store.IsStub):
		r.outboxes[to] = []*pb.Message{m}
		reading := r.store.BeginLogRead(m.Entries)
		r.inBackground(reading.Run, func() error { return r.resumeSending(to, reading) })
	default:
		r.transmit(m)
	}
}

// resumeSending completes the first message of an outbox, and sends those that are then ready.
func (r *Replica) resumeSending(to uint64, reading *store.LogReading) error {
	waiting := r.outboxes[to]
	delete(r.outboxes, to)

	entries, err := reading.Finish()
	if err == raft.ErrCompacted {
		r.raft.ReportUnreachable(to) // Raft probes the follower again, and finds that it needs a copy
		return nil
	} else if err != nil {
		return err
	}

	waiting[0].Entries = entries
	for _, m := range waiting {
		r.send(m)
	}

	return nil
}

func (r *Replica) transmit(m *pb.Message) {
	if !r.config.Send(&Message{From: r.id, To: m.GetTo(), Acknowledged: r.acknowledgedBy(m.GetTo()), Raft: m}) {
		r.raft.ReportUnreachable(m.GetTo())
	}
}
