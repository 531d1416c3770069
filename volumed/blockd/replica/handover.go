package replica

import (
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"colloid.net/ipc/blockpb"
)

// An owner whose meshd is down goes on leading, but the other hosts count it as dead and send it no visitors. It cannot know
// whether any of them could do better, so it keeps its mount until one asks for the volume.

const (
	// unattendedAfter is how long an owner must not have heard its meshd before it follows a voter's request.
	unattendedAfter = 10 * time.Second
	// requestLife is how long a request counts. The voter repeats it on each tick.
	requestLife = 4 * IdleTickInterval
)

// handoverRequest is the last request that a leader has accepted.
type handoverRequest struct {
	from, term uint64
	received   time.Duration
}

// RequestHandover asks the leader to hand the volume to this replica; see [Replica.Command].
func (r *Replica) RequestHandover() {
	r.run(func() error {
		if r.isSilent() || r.isLeader() || !r.hearsLeader() {
			return nil
		}

		status := r.raft.BasicStatus()
		r.outbox.send(&pb.Message{Type: pb.MsgTransferLeader.Enum(), From: new(r.id), To: new(status.Lead), Term: new(status.GetTerm())})
		return nil
	})
}

// noteHandoverRequest accepts the request of a current voter. The first one keeps its turn for as long as it asks.
func (r *Replica) noteHandoverRequest(m *pb.Message) {
	from, state := m.GetFrom(), &r.store.State
	if !r.leading() || m.GetTerm() != state.Term || !r.isVoter(from) {
		return
	}

	isFirst := r.requester() == 0 && r.progress()[indexOf(state.Members, from)].Current
	if isFirst || r.requester() == from {
		r.handover = handoverRequest{from: from, term: state.Term, received: r.now()}
	}
}

// requester returns the voter that is asking this leader for the volume, or 0.
func (r *Replica) requester() uint64 {
	if r.handover.term != r.store.State.Term || r.now()-r.handover.received >= requestLife {
		return 0
	}
	return r.handover.from
}

// Command returns the command that the driver should follow, given meshd's last one, which may be nil, and the time since
// it has heard meshd. That is the last command, unless meshd is gone and a voter asks for the volume. The mount is then
// aborted, because only meshd could stop its workloads.
func (r *Replica) Command(last *blockpb.Desired, silence time.Duration) *blockpb.Desired {
	to := r.requester()
	if silence < unattendedAfter || to == 0 {
		return last
	}

	command := &blockpb.Desired{}
	proto.Merge(command, last)
	command.Mount = false
	command.Abort = true
	command.Campaign = false
	command.Transfer = to
	return command
}
