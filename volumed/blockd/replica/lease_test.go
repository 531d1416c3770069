package replica

import (
	"testing"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
)

// The lease lets a workload run. It must end before the other replicas can elect a successor.
func TestACutOffLeaderLosesItsLease(t *testing.T) {
	w := newWorld(1, false, map[string]int{})
	w.calm = true
	w.awaitRecovery()

	leader := w.leader()
	if w.failure != nil || leader.replica.Lease() <= w.now {
		t.Fatalf("the volume has no owner with a lease: %v%s", w.failure, w.describe())
	}

	for other := range simCells {
		w.blocked[leader.number][other] = true
		w.blocked[other][leader.number] = true
	}

	cut, mounts := w.now, len(w.mounts)
	for len(w.mounts) == mounts {
		w.runFor(10 * time.Millisecond)
		if w.failure != nil || w.now > cut+time.Minute {
			t.Fatalf("no other replica takes over: %v%s", w.failure, w.describe())
		}
	}

	lease := leader.replica.Lease()
	if lease > cut+leaseTime || lease > w.now {
		t.Errorf("the old lease lasts until %v after the cut, and the volume was mounted again after %v", lease-cut, w.now-cut)
	}
}

// A leader's lease rests on the promise of its followers to vote for no other, which also binds their next process.
func TestAFollowerKeepsItsPromise(t *testing.T) {
	for name, c := range map[string]struct {
		request   pb.MessageType
		restarted bool
	}{
		"pre-vote":             {pb.MsgPreVote, false},
		"vote":                 {pb.MsgVote, false},
		"vote after a restart": {pb.MsgVote, true},
	} {
		t.Run(name, func(t *testing.T) {
			disk := newFollowerDisk(t)
			r, settle := openFollower(t, disk)
			r.Receive(appendMessage(pb.EntryNormal, nil))
			settle()
			if c.restarted {
				r, settle = openFollower(t, disk)
			}

			const candidate = 3
			granted := false
			r.config.Send = func(m *Message) bool {
				granted = granted || (m.To == candidate && m.Raft != nil && !m.Raft.GetReject())
				return true
			}

			heard := r.config.Now()
			votesAfter := func(d time.Duration) bool {
				r.config.Now = func() time.Duration { return heard + d }
				r.Receive(&Message{From: candidate, To: 2, Raft: &pb.Message{Type: c.request.Enum(), From: new(uint64(candidate)),
					To: new(uint64(2)), Term: new(uint64(2)), LogTerm: new(uint64(1)), Index: new(uint64(2))}})
				settle()
				return granted
			}

			if votesAfter(leaseTime) {
				t.Fatal("it votes while its leader may still have a lease")
			}
			if !votesAfter(promiseTime) {
				t.Fatal("it does not vote after its promise has ended")
			}
		})
	}
}
