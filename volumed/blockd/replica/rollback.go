package replica

import (
	"encoding/binary"
	"fmt"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"colloid.net/volumed/blockd/store"
)

// Raft assumes that no replica forgets an entry that it has acknowledged. A replica that was restored from a backup, or
// whose disk was reverted to a snapshot, has forgotten some, and could help to elect a leader that lacks them. To the
// replica itself this looks like a reboot, so the others have to tell it:
//
//   - The leader records in the log how far each member has acknowledged it.
//   - Every Raft message carries the sender's record of the receiver, which checks it before it handles the message.
//   - A replica without a leader sends that record by itself, since it may have no other reason to send anything.

// recordInterval is the least time between two records, each of which costs a sync.
const recordInterval = time.Second

// recordAcknowledged proposes the positions of the members that have acknowledged further writes. It counts only writes,
// so that the records themselves do not keep an idle volume busy.
func (r *Replica) recordAcknowledged() {
	if r.now()-r.members.recorded < recordInterval || !r.hasRoom() {
		return
	}

	var operations []byte
	r.visitProgress(func(id uint64, progress tracker.Progress) {
		if index := min(progress.Match, r.members.lastWrite); index > r.acknowledgedBy(id) {
			data := binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(nil, id), index)
			operations = operation{kind: opAcknowledge, length: int64(len(data)), data: data}.appendTo(operations)
		}
	})
	if len(operations) > 0 && r.raft.Propose(newBatch(0, 0, operations)) == nil {
		r.members.recorded = r.now()
	}
}

// applyAcknowledgement applies an opAcknowledge. It ignores a replica that is no longer a member.
func applyAcknowledgement(state *store.State, data []byte) error {
	if len(data) != 16 {
		return errMalformed
	}
	if i := indexOf(state.Members, binary.LittleEndian.Uint64(data)); i >= 0 {
		member := &state.Members[i]
		member.Acknowledged = max(member.Acknowledged, binary.LittleEndian.Uint64(data[8:]))
	}
	return nil
}

// acknowledgedBy returns the recorded position of a member, or 0.
func (r *Replica) acknowledgedBy(id uint64) uint64 {
	members := r.store.State.Members
	if i := indexOf(members, id); i >= 0 {
		return members[i].Acknowledged
	}
	return 0
}

// remindMembers sends each other member its recorded position, and a Reminder for learnMembers.
func (r *Replica) remindMembers() {
	state := &r.store.State
	reminder := &Reminder{Index: state.Index, Term: state.Term, MembersIndex: state.MembersIndex,
		CurrentTerm: r.raft.BasicStatus().GetTerm()}
	for _, m := range state.Members {
		if m.Replica != r.id {
			r.post(&Message{From: r.id, To: m.Replica, Acknowledged: m.Acknowledged, Reminder: reminder})
		}
	}
}

// checkAcknowledged returns store.ErrDamaged if the log ends before an index that this replica has acknowledged.
func (r *Replica) checkAcknowledged(index uint64) error {
	if _, last := r.store.Bounds(); last < index {
		return fmt.Errorf("%w, or was restored from a backup: its log ends at entry %d, but it has acknowledged entry %d",
			store.ErrDamaged, last, index)
	}
	return nil
}

// contradictsImage reports whether the leader has replaced an entry that this replica has applied. That happens if a
// majority went back in time while this replica was away. Raft takes committed entries to be equal without comparing them,
// so the image would otherwise become a mixture of two histories.
func (r *Replica) contradictsImage(m *pb.Message) bool {
	applied := &r.store.State
	contradicts := func(index, term uint64) bool { return index <= applied.Index && term > applied.Term }
	for _, e := range m.Entries {
		if contradicts(e.GetIndex(), e.GetTerm()) {
			return true
		}
	}
	return m.GetType() == pb.MsgApp && contradicts(m.GetIndex(), m.GetLogTerm())
}
