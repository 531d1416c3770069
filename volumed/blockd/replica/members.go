package replica

import (
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
	"google.golang.org/protobuf/proto"

	"colloid.net/volumed/blockd/store"
)

// membership is a leader's knowledge of the other members.
type membership struct {
	wanted []store.Member
	heard  map[uint64]time.Duration // when each last answered
	// commits holds the commit index at each of the last ticks, oldest first. Under load no follower ever has the newest
	// entry, so the oldest of these is the bar for being current.
	commits  [4]uint64
	proposed uint64 // the index of the last change that this replica proposed

	lastWrite uint64        // the index of the last applied entry that came from a mount
	recorded  time.Duration // when the members' positions were last proposed
}

// hasRecentChange reports whether the last proposed change is uncommitted, or was committed within the last few ticks.
func (m *membership) hasRecentChange() bool { return m.proposed > m.commits[0] }

// Progress is a leader's view of one member.
type Progress struct {
	Responding bool
	// Current is set if the member responds and has everything that was committed a second ago.
	Current bool
	// Lag is the log space of the entries that the member lacks, in bytes. It is at most the size of the log.
	Lag int64
}

// progress returns the leader's view of the members, in the order of State.Members.
func (r *Replica) progress() []Progress {
	members := r.store.State.Members
	all := make([]Progress, len(members))
	r.raft.WithProgress(func(id uint64, _ raft.ProgressType, progress tracker.Progress) {
		heard, ever := r.members.heard[id]
		p := &all[indexOf(members, id)]
		p.Responding = id == r.id || (ever && r.now()-heard < promiseTime)
		p.Current = p.Responding && progress.Match > 0 && progress.Match >= r.members.commits[0]
		p.Lag = r.store.BytesAfter(progress.Match)
	})

	return all
}

func indexOf(members []store.Member, replica uint64) int {
	return slices.IndexFunc(members, func(m store.Member) bool { return m.Replica == replica })
}

// SetMembers sets the configuration that this replica works towards while it leads, one change at a time. It adds a
// member as a learner, and lets it vote once it is current. It takes a vote away only after all promotions are done,
// and only if a majority of the remaining voters is current. It does nothing unless it is itself a wanted voter.
func (r *Replica) SetMembers(wanted []store.Member) { r.members.wanted = wanted }

// recordCommit adds the commit index of this tick to commits, and drops the oldest.
func (r *Replica) recordCommit() {
	m := &r.members
	if m.commits[0] == 0 {
		// There is no history yet, and a bar of 0 would make every follower current.
		for i := range m.commits {
			m.commits[i] = r.store.State.Index
		}
	}

	copy(m.commits[:], m.commits[1:])
	m.commits[len(m.commits)-1] = r.raft.BasicStatus().GetCommit()
}

// reconfigure proposes the next change towards the wanted members, if any. The leader calls it on each tick.
func (r *Replica) reconfigure() {
	m := &r.members
	self := indexOf(m.wanted, r.id)
	_, last := r.store.Bounds()

	// Raft allows one change at a time. A proposal beyond the end of the log was dropped, and is not waited for.
	changing := r.store.State.Index < min(m.proposed, last)

	// A leader never demotes itself, so one that is not a wanted voter leaves all changes to its successor.
	staysVoter := self >= 0 && m.wanted[self].Voter
	if !staysVoter || changing || !r.hasRoom() {
		return
	}

	kind, member, found := nextChange(r.store.State.Members, r.progress(), m.wanted)
	if !found {
		return
	}

	change := &pb.ConfChange{Type: kind.Enum(), NodeId: new(member.Replica)}
	change.Context = binary.LittleEndian.AppendUint64(nil, member.Cell)
	if r.raft.ProposeConfChange(change) == nil {
		m.proposed = last + 1
	}
}

// learnMembers commits the entries that another replica has applied, if they change the members.
//
// A change takes effect on a replica once it knows that the change is committed, and in Raft only a leader reports that.
// If the leader fails first, the replicas may disagree on the voters in such a way that none can be elected: a replica
// that regards itself as a learner never campaigns, but refuses its vote to every candidate with a shorter log.
func (r *Replica) learnMembers(peer *Reminder) error {
	status := r.raft.BasicStatus()
	isNews := peer.MembersIndex > r.store.State.MembersIndex && peer.Index > status.GetCommit()
	if !isNews || r.isLeader() || r.hearsLeader() {
		return nil
	}

	// Two logs that have an entry with the same index and term are equal up to it (Raft's Log Matching Property).
	term, err := r.store.Term(peer.Index)
	if hasEntry := err == nil && term == peer.Term; !hasEntry {
		return nil
	}

	// A leader from before the commit may have another entry at that index, so this replica must leave its term.
	currentTerm := max(status.GetTerm(), peer.CurrentTerm)

	// Raft takes a commit index only from a leader's message. One without a sender leaves the replica without a leader.
	return r.raft.Step(&pb.Message{Type: pb.MsgHeartbeat.Enum(), To: new(r.id), Term: new(currentTerm), Commit: new(peer.Index)})
}

// nextChange returns the next step from members towards wanted. It removes learners first, then adds learners, then
// promotes, and demotes last. ok is false if there is no step, or if the step must wait.
func nextChange(members []store.Member, progress []Progress, wanted []store.Member) (kind pb.ConfChangeType, member store.Member, ok bool) {
	for _, m := range members {
		if !m.Voter && indexOf(wanted, m.Replica) < 0 { // removing a learner never affects the majority
			return pb.ConfChangeRemoveNode, m, true
		}
	}

	var ready, behind []store.Member // learners that should vote
	for _, w := range wanted {
		switch i := indexOf(members, w.Replica); {
		case i < 0:
			return pb.ConfChangeAddLearnerNode, w, len(members) < store.MembersMax
		case !w.Voter || members[i].Voter:
			// It needs no promotion.
		case progress[i].Current:
			ready = append(ready, w)
		default:
			behind = append(behind, w)
		}
	}

	voters, _ := countVoters(members, progress)

	// Two voters stop when either fails, so a single voter waits until it can pass through that state quickly.
	wouldStayAtTwo := voters == 1 && len(ready) == 1 && len(behind) > 0
	if len(ready) > 0 && !wouldStayAtTwo {
		return pb.ConfChangeAddNode, ready[0], true
	}

	// No voter is demoted while a promotion is outstanding.
	if len(ready)+len(behind) > 0 {
		return 0, store.Member{}, false
	}

	member, ok = nextDemotion(members, progress, wanted)
	return pb.ConfChangeAddLearnerNode, member, ok // adding a voter as a learner demotes it
}

// nextDemotion returns a voter that should lose its vote. ok is false if there is none, or if a majority of the remaining
// voters would not be current.
func nextDemotion(members []store.Member, progress []Progress, wanted []store.Member) (member store.Member, ok bool) {
	voters, current := countVoters(members, progress)

	// Voters that are not current go first, because the majority does not depend on them.
	for _, isCurrent := range []bool{false, true} {
		for i, m := range members {
			w := indexOf(wanted, m.Replica)
			staysVoter := w >= 0 && wanted[w].Voter
			if !m.Voter || staysVoter || progress[i].Current != isCurrent {
				continue
			}
			if isCurrent {
				current--
			}

			return m, current > (voters-1)/2
		}
	}

	return store.Member{}, false
}

func countVoters(members []store.Member, progress []Progress) (voters, current int) {
	for i, m := range members {
		if !m.Voter {
			continue
		}
		voters++
		if progress[i].Current {
			current++
		}
	}

	return voters, current
}

// applyMembership applies a committed change of the members, both to Raft and to the replicated state.
func (r *Replica) applyMembership(e *pb.Entry) error {
	change, member, err := decodeChange(e.Data)
	if err != nil {
		return fmt.Errorf("apply a change of members: %w", err)
	}

	r.raft.ApplyConfChange(change)
	state := &r.store.State
	state.MembersIndex = e.GetIndex()
	member.Acknowledged = r.acknowledgedBy(member.Replica) // survives a promotion or demotion

	state.Members = slices.DeleteFunc(state.Members, func(m store.Member) bool { return m.Replica == member.Replica })
	if change.GetType() == pb.ConfChangeRemoveNode {
		delete(r.members.heard, member.Replica)
		delete(r.source.copiers, member.Replica)
	} else {
		state.Members = append(state.Members, member)
	}

	return state.Validate()
}

func decodeChange(data []byte) (*pb.ConfChange, store.Member, error) {
	change := &pb.ConfChange{}
	if proto.Unmarshal(data, change) != nil || len(change.Context) != 8 || change.GetNodeId() == raft.None {
		return nil, store.Member{}, errMalformed
	}
	member := store.Member{Replica: change.GetNodeId(), Cell: binary.LittleEndian.Uint64(change.Context)}
	member.Voter = change.GetType() == pb.ConfChangeAddNode
	return change, member, nil
}
