package replica

import (
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"colloid.net/volumed/blockd/store"
)

// The leader takes the vote of the other voter and loses power before its disk shows that the change was committed. It
// then asks for that vote, which the other replica refuses because of its longer log, and cannot use itself.
func TestAVolumeRecoversIfOnlyALearnerKnowsOfItsDemotion(t *testing.T) {
	disagreements := 0
	for seed := uint64(0); disagreements < 2 && seed < 100; seed++ {
		w := newWorld(seed, false, map[string]int{})
		w.calm = true
		w.wanted = w.cells[:2]
		w.awaitRecovery()
		voter, learner := w.cells[0], w.cells[1]

		w.wanted = w.cells[:1]
		for before := voter.replica.Status().State.MembersIndex; voter.replica.Status().State.MembersIndex == before; {
			if w.runFor(100 * time.Microsecond); w.failure != nil || w.now > time.Minute {
				t.Fatalf("seed %d: the members do not change: %v%s", seed, w.failure, w.describe())
			}
		}

		voter.hungUntil = w.now + 2*time.Second
		w.runFor(time.Second)
		synced := voter.disk.clone()
		voter.stop(true)
		voter.disk = synced
		voter.start()

		// In some runs, a sync that had begun before the disk hung saves the commit index.
		forgot, knows := voter.replica.Status(), learner.replica.Status()
		if forgot.State.MembersIndex < knows.State.MembersIndex && forgot.LastIndex < knows.LastIndex {
			disagreements++
		}
		if w.awaitRecovery(); w.failure != nil {
			t.Fatalf("seed %d: %v", seed, w.failure)
		}
	}

	if disagreements == 0 {
		t.Fatal("in no run did the learner have newer members and a longer log")
	}
}

// The leader reports the new members as soon as it has applied the change. If it failed before the followers knew, they
// would look for a majority among the old voters.
func TestTheCommitOfNewMembersIsAnnouncedAtOnce(t *testing.T) {
	w := newWorld(1, false, map[string]int{})
	w.calm = true
	w.wanted = w.cells[:4]
	w.awaitRecovery()

	leader, follower := w.cells[0], w.cells[1]
	announced := leader.replica.members.proposed // the last change whose commit the follower was sent
	deferred := 0
	leader.replica.config.Send = func(m *Message) bool {
		change := leader.replica.members.proposed
		isNews := m.To == follower.id && announced < change && m.Raft.GetCommit() >= change
		if isNews {
			announced = change
		}
		if isNews && m.Deferrable() {
			t.Errorf("the commit of the change at index %d waits for the next message", change)
		}
		if m.Deferrable() {
			deferred++
		}
		return leader.send(m)
	}

	w.wanted = w.cells[:3]
	w.awaitRecovery()
	if w.failure != nil || announced != leader.replica.Status().State.MembersIndex {
		t.Fatalf("the last change was not announced: %v%s", w.failure, w.describe())
	}

	deferred = 0
	w.runFor(5 * time.Second)
	if deferred == 0 {
		t.Error("the commits of ordinary writes are no longer deferred")
	}
}

func TestAnIdleVolumeRemembersItsMembersAfterARestart(t *testing.T) {
	disk := newFollowerDisk(t)
	self := store.Member{Replica: 7, Voter: true}
	if err := Recover(disk.Files(), self, 1); err != nil {
		t.Fatal(err)
	}

	r, settle := openFollower(t, disk)
	r.SetMembers([]store.Member{self, {Replica: 8}})
	r.Campaign()
	for range 4 {
		settle()
		r.Tick()
	}

	settle()

	r, _ = openFollower(t, disk)
	if members := r.Status().State.Members; len(members) != 2 {
		t.Fatalf("the members are %+v, want replicas 7 and 8", members)
	}
}

// The leader may fail for good before it sends another entry, and the followers then need the new members to replace it.
func TestAFollowerRemembersItsMembersAfterAPowerCut(t *testing.T) {
	disk := newFollowerDisk(t)
	r, settle := openFollower(t, disk)
	change, _ := proto.Marshal(&pb.ConfChange{NodeId: new(uint64(3)), Context: make([]byte, 8)})
	m := appendMessage(pb.EntryConfChange, change)
	m.Raft.Commit = new(uint64(1))
	r.Receive(m)
	settle()
	r.Receive(appendMessage(pb.EntryConfChange, change)) // the same entry, now committed
	settle()

	r, _ = openFollower(t, disk.clone())
	if members := r.Status().State.Members; len(members) != 3 {
		t.Fatalf("the members are %+v, want replicas 1, 2 and 3", members)
	}
}

func TestAReminderCommitsOnlyTheEntryThatItNames(t *testing.T) {
	for _, c := range []struct {
		name     string
		reminder Reminder
		applied  uint64
	}{
		{"same entry", Reminder{Index: 2, Term: 1, MembersIndex: 2}, 2},
		{"another term", Reminder{Index: 2, Term: 2, MembersIndex: 2}, 1},
		{"beyond the log", Reminder{Index: 3, Term: 1, MembersIndex: 2}, 1},
	} {
		r, settle := openFollower(t, newFollowerDisk(t))
		m := appendMessage(pb.EntryNormal, nil)
		m.Raft.Commit = new(uint64(1))
		r.Receive(m)
		settle()
		r.config.Now = func() time.Duration { return time.Hour } // the leader has fallen silent
		r.Receive(&Message{From: 1, To: 2, Reminder: &c.reminder})
		settle()
		if applied := r.Status().State.Index; applied != c.applied || r.Err() != nil {
			t.Errorf("%s: applied entry %d, want %d; error %v", c.name, applied, c.applied, r.Err())
		}
	}
}

// scriptedVolume is a volume whose test decides which messages arrive.
type scriptedVolume struct {
	now      time.Duration
	replicas map[uint64]*Replica
	settle   map[uint64]func() // runs a replica's disk operations
	inFlight []*Message
}

func newScriptedVolume(t *testing.T, members []store.Member) *scriptedVolume {
	v := &scriptedVolume{now: time.Hour, replicas: map[uint64]*Replica{}, settle: map[uint64]func(){}}
	for _, m := range members {
		disk := newSimDisk(false)
		identity := store.Identity{Replica: m.Replica, LogSize: simLogSize, ExtentSize: simExtentSize}
		if err := store.Create(disk.Files(), identity, store.State{Index: 1, Term: 1, Members: members}); err != nil {
			t.Fatal(err)
		}

		r, settle := openFollower(t, disk)
		r.config.Now = func() time.Duration { return v.now }
		r.config.Send = func(m *Message) bool {
			v.inFlight = append(v.inFlight, m)
			return true
		}

		v.replicas[m.Replica] = r
		v.settle[m.Replica] = settle
	}

	return v
}

// exchange delivers the messages that pass the filter and drops the others, until none is left.
func (v *scriptedVolume) exchange(passes func(*Message) bool) {
	for ; len(v.inFlight) > 0; v.inFlight = v.inFlight[1:] {
		if m := v.inFlight[0]; passes(m) {
			v.replicas[m.To].Receive(m)
			v.settle[m.To]()
		}
	}
}

// heartbeat ticks a leader often enough for Raft to send a heartbeat.
func (v *scriptedVolume) heartbeat(id uint64) {
	for range 4 {
		v.replicas[id].Tick()
		v.settle[id]()
	}
}

func among(ids ...uint64) func(*Message) bool {
	return func(m *Message) bool { return slices.Contains(ids, m.From) && slices.Contains(ids, m.To) }
}

// An entry can be committed after a leader that lacks it was elected (Figure 8 of the Raft paper). A replica that learns
// of that from a Reminder must no longer follow that leader, whose log contradicts the entry.
func TestAReminderDoesNotLeaveAReplicaWithADeposedLeader(t *testing.T) {
	const first, deposed, voter, receiver, sender = 1, 2, 3, 4, 5
	members := []store.Member{{Replica: first, Voter: true}, {Replica: deposed, Voter: true}, {Replica: voter, Voter: true},
		{Replica: receiver}, {Replica: sender}}
	v := newScriptedVolume(t, members)
	v.replicas[first].Campaign()
	v.settle[first]()
	v.exchange(among(first, deposed, voter, receiver, sender))

	// Entry 3 changes the members, and reaches only the learners.
	v.replicas[first].SetMembers(append(slices.Clone(members), store.Member{Replica: 6}))
	v.heartbeat(first)
	v.exchange(among(first, receiver, sender))

	// The next leader has another entry 3, which reaches nobody.
	v.now += promiseTime
	v.replicas[deposed].Campaign()
	v.settle[deposed]()
	v.exchange(func(m *Message) bool { return among(deposed, voter)(m) && m.Raft.GetType() != pb.MsgApp })
	v.heartbeat(deposed)
	v.exchange(func(m *Message) bool { return m.To == receiver })

	// The first leader is elected again and commits the change. A slow disk keeps the sender from applying entry 4.
	v.heartbeat(first)
	v.exchange(among(first, voter))
	v.now += promiseTime
	v.replicas[first].Campaign()
	v.settle[first]()
	v.exchange(among(first, voter))
	v.settle[sender] = func() {}
	v.heartbeat(first)
	v.exchange(among(first, voter, sender))

	v.now += promiseTime
	v.replicas[sender].Tick()
	v.exchange(among(sender, receiver))
	if applied := v.replicas[receiver].Status().State.MembersIndex; applied != 3 || !v.replicas[deposed].isLeader() {
		t.Fatalf("the receiver has the members of entry %d, want 3 and a leader that lacks that entry", applied)
	}

	v.heartbeat(deposed)
	v.exchange(among(deposed, receiver))
	if err := v.replicas[receiver].Err(); err != nil {
		t.Fatalf("a healthy replica has stopped: %v", err)
	}
}
