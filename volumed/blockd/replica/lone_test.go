package replica

import (
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/volumed/blockd/store"
)

// checkLongLeases fails the run if another replica could be elected during a long lease. Like a workload, the cell remembers
// the lease when its process exits.
func (c *cell) checkLongLeases() {
	r := c.replica
	if r == nil || c.ignoreSync || c.mayDiverge {
		return
	}
	if r.LongLease() > c.longLease {
		c.longLease = r.LongLease()
		c.longLeaseIndex = r.store.State.Index
		c.counts["long leases"]++
	}

	for _, owner := range c.cells {
		isNewer := r.store.State.Index >= owner.longLeaseIndex
		hasRival := r.store.State.CountVoters() > 1 || !r.isVoter(owner.id)
		if owner.longLease > c.now && isNewer && hasRival {
			c.failf("cell %d has a lease for %v, but is not the only voter:%s", owner.number, owner.longLease-c.now, c.describe())
		}
	}
}

func TestLongLeasesEndBeforeAnotherReplicaVotes(t *testing.T) {
	counts := map[string]int{}
	for seed := *firstSeed; seed < *firstSeed+max(*seedCount, uint64(testenv.Seeds(8))); seed++ {
		w := restingWorld(t, seed, counts)
		w.calm = false
		for round := range 12 {
			w.sizes = [][]int{{1}, {1, 2, 3}}[round%2]
			w.changeMembers()

			for range 3 {
				if leader := w.leader(); leader != nil && w.random.IntN(3) == 0 {
					leader.stop(false)
				} else if w.random.IntN(2) == 0 {
					w.injectFault()
				}

				w.isIdle = false
				w.runFor(w.upTo(time.Second))
				w.isIdle = true
				w.runFor(w.upTo(longLeaseTime))
				w.heal()
			}
		}

		w.isIdle = false
		w.endFaults()
		w.awaitRecovery()
		if w.failure != nil {
			t.Fatalf("-seed %d: %v", seed, w.failure)
		}
	}

	if counts["long leases"] == 0 {
		t.Error("the runs had no long lease")
	}
}

func TestOnlyLongLeasesDelayNewVoters(t *testing.T) {
	recoverAlone := func(c *cell) {
		c.stop(true)
		c.id++
		if err := Recover(c.disk.Files(), store.Member{Replica: c.id, Voter: true}, 0); err != nil {
			t.Fatal(err)
		}
	}

	for name, c := range map[string]struct {
		age   time.Duration
		event func(*cell)
		waits bool
	}{
		"new":       {loneAfter - time.Second, func(*cell) {}, false},
		"old":       {2 * loneAfter, func(*cell) {}, true},
		"restarted": {2 * loneAfter, func(c *cell) { c.stop(false) }, true},
		"recovered": {2 * loneAfter, recoverAlone, false},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(1, false, map[string]int{})
			w.calm, w.isIdle = true, true
			w.wanted = w.cells[:1]
			w.runFor(c.age)

			owner := w.cells[0]
			c.event(owner)
			owner.start()
			w.wanted = w.cells[:3]
			w.runFor(loneAfter)
			if w.settled() == c.waits {
				t.Fatalf("the new members vote: %v, %v", w.settled(), w.failure)
			}

			w.runFor(longLeaseTime)
			if w.failure != nil || !w.settled() || owner.replica.LongLease() != 0 {
				t.Fatalf("the volume has not grown: %v%s", w.failure, w.describe())
			}
		})
	}
}

func TestADeadLearnerPreventsLongLeases(t *testing.T) {
	w := newWorld(1, false, map[string]int{})
	w.calm, w.isIdle = true, true
	w.wanted = w.cells[:2]
	w.blocked[0][1] = true
	w.runFor(3 * loneAfter)

	if w.failure != nil || w.leader() == nil || w.counts["long leases"] > 0 {
		t.Fatalf("%v, %v%s", w.failure, w.counts, w.describe())
	}
}
