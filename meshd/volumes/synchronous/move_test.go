package synchronous

import (
	"testing"
	"time"

	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/mesh/wire"
)

// drained returns an owner that is moving its volume to cell 2.
func drained(t *testing.T, isHandingOver bool) *cell {
	c := newCell(t, 3)
	c.settle(1)
	c.lacksImage = !isHandingOver
	c.members[1].Closed = true
	c.target = 2
	c.wait(3 * time.Second)
	return c
}

func (c *cell) movingTo() wire.CellID { return c.parent.Destination(testKey, 0) }

func TestTheEndsOfAMove(t *testing.T) {
	goSilent := func(c *cell) {
		s := c.status(1, 1, 1, 2, 3)
		s.Members[1].Responding = false
		c.c.HelperStatus(s)
	}

	for name, test := range map[string]struct {
		event                 func(*cell)
		beforeStop, afterStop wire.CellID
	}{
		"the ranking changes":       {func(c *cell) { c.target = 3 }, 2, 2},
		"the reason goes":           {func(c *cell) { c.members[1].Closed, c.target = false, 1 }, 0, 2},
		"the destination dies":      {func(c *cell) { c.kill(2) }, 3, 3},
		"the destination closes":    {func(c *cell) { c.members[2].Closed = true }, 3, 3},
		"the destination refuses":   {func(c *cell) { c.refuses, c.target = 2, 3 }, 3, 3},
		"the destination is silent": {goSilent, 3, 3},
	} {
		for hasStopped, want := range map[bool]wire.CellID{false: test.beforeStop, true: test.afterStop} {
			c := drained(t, hasStopped)
			test.event(c)
			c.wait(2 * time.Second)

			if got := c.movingTo(); got != want {
				t.Errorf("%s (stopped: %t): the volume moves to %d, want %d", name, hasStopped, got, want)
			}
		}
	}
}

func TestAHandoverEndsOnlyWithoutProgress(t *testing.T) {
	c := drained(t, true)
	for _, progress := range []func(*blockpb.Status){
		func(s *blockpb.Status) { s.Attached = true },
		func(s *blockpb.Status) { s.Attached, s.Members[1].Lag = true, 3 },
		func(s *blockpb.Status) { s.Members[1].Lag = 2 },
		func(s *blockpb.Status) { s.Members[1].Lag = 1 },
	} {
		s := c.status(1, 1, 1, 2, 3)
		progress(s)
		c.c.HelperStatus(s)
		c.wait(progressTimeout - 5*time.Second)

		if c.command.Transfer != 102 {
			t.Fatalf("the handover has ended at %v", s)
		}
	}

	c.wait(10 * time.Second)
	if got := c.movingTo(); got != 3 {
		t.Errorf("the volume moves to %d, want another replica", got)
	}
}

func TestAHandoverThatCostsTheTermIsNotRepeatedAtOnce(t *testing.T) {
	c := drained(t, true)
	reelected := c.status(1, 1, 1, 2, 3)
	reelected.Term += 2
	c.c.HelperStatus(reelected)
	c.wait(3 * time.Second)

	if got := c.movingTo(); got != 3 {
		t.Errorf("the volume moves to %d, want the replica that has not failed to take over", got)
	}
}

func TestAHandoverWaitsUntilItsDestinationCanWin(t *testing.T) {
	c := newCell(t, 4)
	c.settle(1)
	c.kill(3)
	c.kill(4)
	c.members[1].Closed = true
	c.target = 2

	// On cell 3, only meshd is down.
	s := c.status(1, 1, 1, 2, 3, 4)
	s.Members[2].Responding, s.Members[2].Current = true, true
	c.c.HelperStatus(s)
	c.wait(3 * time.Second)
	if c.command.Transfer != 0 || !c.command.Mount {
		t.Fatalf("the workload is stopped for a destination with two of four votes: %v", c.command)
	}

	c.members[3].State, c.members[3].InService = c.members[2].State, true
	c.wait(3 * time.Second)
	if c.command.Transfer != 102 {
		t.Errorf("no handover begins with three of four votes: %v", c.command)
	}
}
