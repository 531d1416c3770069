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
	// leaving is the third voter if the last tick would have taken its vote, and otherwise 0; see confirmSpare.
	leaving uint64

	lastWrite uint64        // the index of the last applied entry that came from a mount, or was a ticket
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
	r.visitProgress(func(id uint64, progress tracker.Progress) {
		heard, ever := r.members.heard[id]
		p := &all[indexOf(members, id)]
		p.Responding = id == r.id || (ever && r.now()-heard < promiseTime)
		p.Current = p.Responding && progress.Match > 0 && progress.Match >= r.members.commits[0]
		p.Lag = r.store.BytesAfter(progress.Match)
	})

	return all
}

// visitProgress calls visit with a leader's record of each member. The casting vote is none.
func (r *Replica) visitProgress(visit func(id uint64, progress tracker.Progress)) {
	r.raft.WithProgress(func(id uint64, _ raft.ProgressType, progress tracker.Progress) {
		if id != store.CastingVote {
			visit(id, progress)
		}
	})
}

// syncedIndex returns the last entry that a leader has on its own disk.
func (r *Replica) syncedIndex() (index uint64) {
	r.visitProgress(func(id uint64, progress tracker.Progress) {
		if id == r.id {
			index = progress.Match
		}
	})
	return index
}

func (r *Replica) isVoter(replica uint64) bool {
	i := indexOf(r.store.State.Members, replica)
	return i >= 0 && r.store.State.Members[i].Voter
}

func (r *Replica) isLoneVoter() bool { return r.isVoter(r.id) && r.store.State.CountVoters() == 1 }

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

// isChanging reports whether a change that this leader has proposed is not applied yet. A proposal beyond the end of the log
// was dropped, and is not waited for.
func (r *Replica) isChanging() bool {
	_, last := r.store.Bounds()
	return r.store.State.Index < min(r.members.proposed, last)
}

// reconfigure proposes the next change of the members or the ticket, if any. The leader calls it on each tick.
func (r *Replica) reconfigure() {
	r.members.leaving = 0
	if !r.mayChange() {
		return
	}

	switch c, ok := r.planChange(); {
	case ok && r.leavesTwoVoters(c):
		r.members.leaving = c.member.Replica
	case ok:
		r.proposeChange(c)
	}
}

// mayChange reports whether a leader can propose a change now. Raft allows one at a time.
func (r *Replica) mayChange() bool { return !r.isChanging() && r.hasRoom() }

func (r *Replica) proposeChange(c change) {
	_, last := r.store.Bounds()
	if r.raft.ProposeConfChange(c.encode()) == nil {
		r.members.proposed = last + 1
	}
}

func (r *Replica) leavesTwoVoters(c change) bool {
	return c.kind == pb.ConfChangeAddLearnerNode && r.isVoter(c.member.Replica) && r.store.State.CountVoters() == 3
}

// Two voters without a ticket can commit nothing, not even a ticket, once one of them has died. That state cannot be skipped, so
// confirmSpare and logFirstTicket keep it as short as two commits.

// confirmSpare takes the third voter's vote when the remaining spare answers a heartbeat. A member that is Current may have been
// dead for a second.
func (r *Replica) confirmSpare(answered uint64) {
	leaving := r.members.leaving
	isRemainingSpare := leaving != 0 && answered != leaving && r.isVoter(answered)
	if !isRemainingSpare || !r.leading() || !r.mayChange() {
		return
	}

	r.members.leaving = 0
	if c, ok := r.planChange(); ok && r.leavesTwoVoters(c) && c.member.Replica == leaving {
		r.proposeChange(c)
	}
}

// logFirstTicket is called after each event. The ticket names the leader, because asking a witness takes time.
func (r *Replica) logFirstTicket() {
	state := &r.store.State
	needsTicket := !state.Ticket.Exists() && state.CountVoters() == 2
	if needsTicket && r.leading() && r.mayChange() {
		r.proposeChange(ticketChange(store.Ticket{Replica: r.id}))
	}
}

// planChange returns the next step towards the wanted members, with a casting vote if exactly two of them vote.
func (r *Replica) planChange() (c change, ok bool) {
	state := &r.store.State
	wanted := r.members.wanted

	// A leader never demotes itself, so one that is not a wanted voter leaves the members to its successor.
	if self := indexOf(wanted, r.id); self >= 0 && wanted[self].Voter {
		c.kind, c.member, ok = nextChange(state.Members, r.progress(), wanted)
	}

	voters := state.CountVoters()
	addsSecond := ok && voters == 1 && c.kind == pb.ConfChangeAddNode
	removesSecond := ok && voters == 2 && r.isVoter(c.member.Replica)
	switch {
	case addsSecond && !r.mayAddSecondVoter():
		return change{}, false
	case (addsSecond || removesSecond) && state.Ticket.Replica != r.id:
		// A lone voter could never commit again under a ticket that it cannot win.
		return ticketChange(store.Ticket{Replica: r.id}), true
	case voters != 2 && state.Ticket.Exists() && !addsSecond:
		return ticketChange(store.Ticket{}), true
	case ok || voters != 2:
		// With more voters, a new ticket could be committed without reaching the winner of the old one.
		return c, ok
	}

	ticket, ok := r.renewal.next()
	return ticketChange(ticket), ok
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

	if len(ready) > 0 {
		return pb.ConfChangeAddNode, ready[0], true
	}

	// No voter is demoted while a promotion is outstanding.
	if len(behind) > 0 {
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
	c, err := decodeChange(e)
	if err != nil {
		return fmt.Errorf("apply a change of members: %w", err)
	}

	r.raft.ApplyConfChange(c.encode())
	state := &r.store.State
	state.MembersIndex = e.GetIndex()
	if c.member.Replica == store.CastingVote {
		state.SetTicket(c.ticket)
		r.members.lastWrite = e.GetIndex() // a replica that forgets a ticket is as dangerous as one that forgets a write
		return nil
	}

	member := c.member
	member.Acknowledged = r.acknowledgedBy(member.Replica) // survives a promotion or demotion

	state.Members = slices.DeleteFunc(state.Members, func(m store.Member) bool { return m.Replica == member.Replica })
	if c.kind == pb.ConfChangeRemoveNode {
		delete(r.members.heard, member.Replica)
		delete(r.source.copiers, member.Replica)
	} else {
		state.Members = append(state.Members, member)
	}

	return state.Validate()
}

// change is a change of the members. A ticket is logged as one, because those happen one at a time, and because a replica
// syncs their commit at once.
type change struct {
	kind   pb.ConfChangeType
	member store.Member
	ticket store.Ticket // if the member is the casting vote
}

// ticketChange returns the change that sets a ticket, or that removes the casting vote if the ticket does not exist.
func ticketChange(ticket store.Ticket) change {
	c := change{kind: pb.ConfChangeRemoveNode, member: store.Member{Replica: store.CastingVote}, ticket: ticket}
	if ticket.Exists() {
		c.kind = pb.ConfChangeAddNode
	}
	return c
}

// context returns a pointer to the value that Raft carries along with the change, little-endian.
func (c *change) context() any {
	if c.member.Replica == store.CastingVote {
		return &c.ticket
	}
	return &c.member.Cell
}

func (c *change) encode() *pb.ConfChange {
	context, _ := binary.Append(nil, binary.LittleEndian, c.context()) // values of a fixed size always encode
	return &pb.ConfChange{Type: c.kind.Enum(), NodeId: new(c.member.Replica), Context: context}
}

func decodeChange(e *pb.Entry) (change, error) {
	raw := &pb.ConfChange{}
	if proto.Unmarshal(e.GetData(), raw) != nil || raw.GetNodeId() == raft.None {
		return change{}, errMalformed
	}

	c := change{kind: raw.GetType(), member: store.Member{Replica: raw.GetNodeId(), Voter: raw.GetType() == pb.ConfChangeAddNode}}
	if n, err := binary.Decode(raw.Context, binary.LittleEndian, c.context()); err != nil || n != len(raw.Context) {
		return change{}, errMalformed
	}

	if c.member.Replica == store.CastingVote {
		c.ticket.Index = e.GetIndex()
		return ticketChange(c.ticket), nil
	}
	return c, nil
}
