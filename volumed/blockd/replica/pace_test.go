package replica

import (
	"testing"
	"time"

	"colloid.net/internal/testenv"
)

// greedyWorld has a workload that commits one extent after the other, as fast as it can.
type greedyWorld struct {
	*world
	follower *cell
	commits  int
	longest  time.Duration // wait for a commit
}

func newGreedyWorld() *greedyWorld {
	g := &greedyWorld{world: newWorld(1, false, map[string]int{})}
	g.calm = true
	g.noScrubs = true
	g.awaitRecovery()
	g.follower = g.cells[2]

	owner := g.leader()
	device := owner.mount.device
	owner.mount.device = nil // ends the usual workload
	owner.replica.Grow(busyExtents * simExtentSize)
	g.runFor(time.Second)

	// The workload thinks for a while after each commit, which keeps the simulation cheap.
	var ticket uint64
	var began time.Duration
	var write, poll func()
	write = func() {
		began = g.now
		ticket = 0
		device.Write(randomBytes(simExtentSize), g.random.Int64N(busyExtents)*simExtentSize)
		poll()
	}
	poll = func() {
		if next, err := device.Flush(); ticket == 0 && err == nil {
			ticket = next
		}
		if ticket == 0 || device.Flushed(ticket) != nil {
			owner.later(10*time.Millisecond, poll)
			return
		}

		g.commits++
		g.longest = max(g.longest, g.now-began)
		owner.later(30*time.Millisecond, write)
	}

	write()
	return g
}

// rate runs for a while, and returns the commits per second.
func (g *greedyWorld) rate(duration time.Duration) float64 {
	g.commits = 0
	g.runFor(duration)
	return float64(g.commits) / duration.Seconds()
}

func TestASlowFollowerSlowsTheWorkloadOnlyLateAndLittle(t *testing.T) {
	testenv.Full(t)
	g := newGreedyWorld()
	healthy := g.rate(time.Minute)
	g.follower.linkRate = int(healthy * simExtentSize * 1.1) // too slow for a copy, but not for one at half the rate
	g.follower.offUntil = g.now + 30*time.Second
	g.follower.stop(true)

	if rate := g.rate(slowingDelay); rate < healthy*0.8 || g.longest > time.Second/5 {
		t.Fatalf("%.1f commits per second, down from %.1f, and a wait of %v", rate, healthy, g.longest)
	}
	if l := g.leader().replica.Status().Laggard; l.Cell != 2 || l.Rate < int64(g.follower.linkRate)/2 || l.Rate > int64(g.follower.linkRate)*2 {
		t.Fatalf("the leader reports %+v for a link with %d bytes per second", l, g.follower.linkRate)
	}

	for deadline := g.now + catchUpTime; !g.settled(); {
		if rate := g.rate(20 * time.Second); rate < healthy*0.4 || g.now > deadline || g.failure != nil {
			t.Fatalf("at %v: %.1f commits per second, down from %.1f: %v", g.now, rate, healthy, g.failure)
		}
	}
}

func TestAHopelessFollowerNeverSlowsTheWorkload(t *testing.T) {
	testenv.Full(t)
	g := newGreedyWorld()
	healthy := g.rate(time.Minute)
	g.follower.linkRate = int(healthy * simExtentSize / 3)

	rate := g.rate(slowingDelay + 2*time.Minute)
	if g.failure != nil || rate < healthy*0.8 || g.longest > time.Second/5 {
		t.Fatalf("%.1f commits per second, down from %.1f, and a wait of %v: %v", rate, healthy, g.longest, g.failure)
	}

	g.follower.linkRate = 0
	g.await("the follower to catch up", g.settled)
	if g.failure != nil {
		t.Fatal(g.failure)
	}
}

func TestSlowingEndsIfItDoesNotHelp(t *testing.T) {
	l := lag{Backlog: 1000, Rate: 100}
	l.decide(slowingDelay, 100)
	if l.deadline == 0 {
		t.Fatal("the workload is not slowed")
	}

	for now := slowingDelay + pacePeriod; now < 2*slowingDelay; now += pacePeriod {
		l.decide(now, 100)
		if l.deadline != 0 {
			t.Fatalf("at %v, a workload that keeps its rate is still delayed", now)
		}
	}
}

func TestACopyOverAVerySlowLinkSendsNothingTwice(t *testing.T) {
	w := newQuietWorld()
	follower := w.cells[2]
	follower.linkRate = extentsPerReply * simExtentSize / 3 // a reply takes three seconds
	follower.wipe()
	w.leader().mount.device = nil // ends the workload
	clear(w.counts)

	const extents = simSectors*sectorSize/simExtentSize + 1
	w.await("the copy", func() bool { return follower.replica != nil && follower.replica.Status().Complete })
	if w.failure != nil || w.counts["copied extents"] > extents*5/4 {
		t.Fatalf("%v; %v", w.failure, w.counts)
	}
}
