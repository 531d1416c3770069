package sim

import (
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// change applies an edited spec of the workload, and lets the cluster settle.
func (c smallCluster) change(edit func(*workload.Spec)) {
	spec := *c.owner().wanted()[0].applied
	edit(&spec)
	raw, err := workload.Encode(&spec)
	if err != nil {
		c.t.Fatal(err)
	}

	c.owner().Set(synchronousKey, raw, api.ExpectAny, nil)
	run(c.t, c.World, time.Minute)
}

// expectOwnerFor verifies that the volume stays where it is, and takes writes.
func (c smallCluster) expectOwnerFor(duration time.Duration) {
	c.t.Helper()
	owner := c.owner()
	run(c.t, c.World, duration)
	c.awaitWrite(time.Second)
	if c.owner() != owner {
		c.t.Fatal("the volume has moved")
	}
}

func (c smallCluster) awaitNewOwner(limit time.Duration) {
	c.t.Helper()
	owner := c.owner()
	until(c.t, c.World, limit, "another owner", func() bool { return c.owner() != owner })
	c.awaitWrite(5 * time.Second)
}

func TestAnOwnerWithoutMeshdHandsOverAndKeepsVoting(t *testing.T) {
	c := newSmallCluster(t, 2)
	c.owner().Kill()
	c.awaitNewOwner(30 * time.Second)
}

func TestAClusterWithoutAnyMeshdKeepsItsMounts(t *testing.T) {
	c := newSmallCluster(t, 3)
	for _, n := range c.nodes {
		n.Kill()
	}
	c.expectOwnerFor(2 * time.Minute)
}

func TestAHostWithoutRunnerdAsksForNoVolume(t *testing.T) {
	c := newSmallCluster(t, 2)
	owner, spare := c.pair()
	spare.SetRunnerd(false)
	run(t, c.World, 30*time.Second)

	owner.Kill()
	c.expectOwnerFor(2 * time.Minute)
}

func TestAnOwnerWithoutMeshdGetsItsFailoverDelay(t *testing.T) {
	c := newSmallCluster(t, 3)
	c.change(func(s *workload.Spec) { s.FailoverAfterSeconds = 60 })
	c.owner().Kill()
	c.expectOwnerFor(50 * time.Second)
	c.awaitNewOwner(40 * time.Second)
}

func TestWithNoFailoverOnlyAPromotionReplacesAnOwnerWithoutMeshd(t *testing.T) {
	c := newSmallCluster(t, 2)
	c.change(func(s *workload.Spec) { s.NoFailover = true })
	owner, spare := c.pair()
	owner.Kill()
	c.expectOwnerFor(2 * time.Minute)

	c.promote(spare)
	c.awaitNewOwner(10 * time.Second)
}

func TestAStaleHostThatBootsFirstRepeatsNoFinishedJob(t *testing.T) {
	t.Parallel()
	for index := range 3 {
		s := newSite(t, 3, Machine{})
		s.apply("job.migrate", asJob)
		s.pass(10 * time.Second)
		s.finish("job.migrate", 0)
		s.pass(time.Minute)
		for _, n := range s.nodes {
			n.PowerOff()
		}

		s.Node(index).Boot()
		s.pass(2 * time.Minute)
		for _, n := range s.allBut(s.Node(index)) {
			n.Boot()
		}
		s.pass(time.Minute)
		if runs := len(s.started["job.migrate"]); runs != 1 {
			t.Errorf("n%d has booted first, and the job has run %d times", index, runs)
		}
	}
}
