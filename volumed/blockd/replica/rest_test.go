package replica

import (
	"slices"
	"testing"
	"time"

	"colloid.net/internal/testenv"
)

// rest takes the place of a tick, if the replica and its meshd have nothing to do.
func (c *cell) rest() bool {
	r := c.replica
	hasCommand := r.isLeader() && (c.mount == nil || !slices.Contains(c.wanted, c) || !c.settled())
	if !c.mayRest || hasCommand || !r.Rest.IsPossible() {
		return false
	}

	c.later(IdleTickInterval, c.tick)
	for _, b := range r.Rest.Beats(c.now) {
		c.send(&Message{From: c.id, To: b.Follower, Heartbeat: &Heartbeat{Sent: c.now, Beats: []Beat{b}}})
	}

	c.counts["rests"]++
	return true
}

func (c *cell) hear(m *Message) {
	h := *m.Heartbeat
	if h.IsAnswer {
		c.counts["accepted beats"]++
		c.replica.Rest.BeatAccepted(h.Beats[0], h.Sent)
	} else if c.replica.Rest.AcceptBeat(h.Beats[0]) {
		h.IsAnswer = true
		c.send(&Message{From: c.id, To: m.From, Heartbeat: &h})
	}
}

// watchLeases fails the run if a mount has a lease while another replica leads in a later term.
func (w *world) watchLeases() {
	w.after(20*time.Millisecond, w.watchLeases)
	for _, owner := range w.cells {
		r := owner.replica
		if r == nil || r.device == nil || r.device.term == 0 || r.lease <= w.now || !r.leading() {
			continue
		}

		for _, other := range w.cells {
			if o := other.replica; o != nil && o.isLeader() && o.raft.BasicStatus().GetTerm() > r.AppliedTerm() {
				w.failf("cell %d leads, while cell %d has a lease for %v", other.number, owner.number, r.lease-w.now)
			}
		}
	}
}

func restingWorld(t *testing.T, seed uint64, counts map[string]int) *world {
	w := newWorld(seed, false, counts)
	w.calm = true
	w.mayRest = true
	w.noScrubs = true
	w.awaitRecovery()

	w.isIdle = true
	w.runFor(10 * time.Second)
	if w.failure != nil || !w.leader().replica.Rest.IsPossible() {
		t.Fatalf("seed %d: the idle volume does not rest: %v%s", seed, w.failure, w.describe())
	}
	return w
}

func TestLeasesOfRestingVolumesNeverOverlap(t *testing.T) {
	counts := map[string]int{}
	for seed := *firstSeed; seed < *firstSeed+max(*seedCount, uint64(testenv.Seeds(10))); seed++ {
		w := restingWorld(t, seed, counts)
		w.calm = false
		w.fixedMembers = true // a transfer ends a lease early
		w.watchLeases()

		for range 15 {
			w.injectFault()
			w.isIdle = w.random.IntN(5) > 0
			w.runFor(w.upTo(5 * time.Second))

			w.heal()
			w.isIdle = true
			w.runFor(w.upTo(15 * time.Second))
		}

		w.isIdle = false
		w.endFaults()
		w.awaitRecovery()
		if w.failure != nil {
			t.Fatalf("-seed %d: %v", seed, w.failure)
		}
	}

	t.Log(counts)
}

func TestRestDelaysNoNewsOfAFailure(t *testing.T) {
	for _, loses := range []string{"leader", "follower"} {
		w := restingWorld(t, 1, map[string]int{})
		leader := w.leader()
		follower := w.wanted[(slices.Index(w.wanted, leader)+1)%len(w.wanted)]
		lost := map[string]*cell{"leader": leader, "follower": follower}[loses]

		// No replica ticks, and yet the lease never lapses.
		rests := w.counts["rests"]
		for range 100 {
			w.runFor(100 * time.Millisecond)
			if leader.replica.Lease() < w.now+leaseTime-restTimeout {
				t.Fatalf("the lease ends in %v", leader.replica.Lease()-w.now)
			}
		}
		if got, want := w.counts["rests"]-rests, len(w.wanted)*int(10*time.Second/IdleTickInterval); got != want {
			t.Fatalf("got %d rests in place of ticks, want %d", got, want)
		}

		lost.offUntil = w.now + time.Hour
		lost.stop(true)
		w.runFor(restTimeout + 10*time.Millisecond)
		for _, c := range []*cell{leader, follower} {
			if c != lost && c.replica.Rest.IsPossible() {
				t.Errorf("cell %d rests without its %s", c.number, loses)
			}
		}
	}
}

// An answer counts for the time and the term of its beat, and for no other.
func TestALateAnswerRenewsNoLease(t *testing.T) {
	w := restingWorld(t, 1, map[string]int{})
	r := w.leader().replica
	sent := w.now
	b := r.Rest.Beats(sent)[0]
	stale := b
	stale.Term--

	w.now += time.Minute
	r.Rest.Beats(w.now)
	r.Rest.BeatAccepted(b, sent)
	r.Rest.BeatAccepted(stale, w.now)
	r.Rest.BeatAccepted(b, w.now+time.Hour)
	if r.Lease() != sent+leaseTime {
		t.Errorf("the lease ends %v after the beat, want %v", r.Lease()-sent, leaseTime)
	}
}
