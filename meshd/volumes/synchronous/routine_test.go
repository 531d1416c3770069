package synchronous

import (
	"strings"
	"testing"
	"time"

	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

func TestReplicasWaitForFailoverAfter(t *testing.T) {
	const noticed = 2 * time.Second // blockd reports the silence this long after the owner's last message
	for setting, delay := range map[string]time.Duration{"": 10 * time.Second, "failover_after 1m": time.Minute} {
		c := newCell(t, 3)
		c.spec.FailoverAfterSeconds = specOf(t, "volume data /data; "+setting).FailoverAfterSeconds
		c.settle(2)
		c.kill(2)
		c.c.HelperStatus(c.status(1, 0, 1, 2, 3))

		c.wait(delay - noticed)
		if c.command.Campaign {
			t.Errorf("campaigned before %v", delay)
		}

		c.wait(stagger)
		if !c.command.Campaign {
			t.Errorf("no campaign after %v", delay)
		}
	}
}

// forget removes a voter's cell from the cluster, together with its records.
func (c *cell) forget(id wire.CellID) {
	c.kill(id)
	c.members[id].State = schema.Gone
	c.Publish(keyOf(testGroup, "sync", uint64(id)), nil)
	c.c.HelperStatus(c.status(1, 1, 1, 2, 3))
	c.wait(2 * rebuildDelay)
}

func TestOnlyAnOperatorShrinksAVolume(t *testing.T) {
	c := newCell(t, 3)
	c.settle(1)
	c.kill(3)

	c.spec = nil // stopping the workload lowers nothing
	c.changes++
	c.wait(time.Minute)
	c.expectVoters(1, 2, 3)

	c.forget(3)
	c.expectVoters(1, 2)

	c.spec = specOf(t, "replication sync; replication_factor 1; volume data /data")
	c.changes++
	c.wait(time.Second)
	c.expectVoters(1)
}

func TestADepartedVoterIsReplaced(t *testing.T) {
	c := newCell(t, 4)
	c.members[4].Closed = true
	c.settle(1)
	c.forget(3)

	c.members[4].Closed = false
	c.report(4, c.status(4, 1))
	c.wait(time.Second)
	c.expectVoters(1, 2, 4)
}

type noEvacuation struct{ controller.Evacuator }

func (noEvacuation) BeginLeave(time.Duration, bool, bool) error { return nil }
func (noEvacuation) ContinueLeave() (bool, error)               { return true, nil }

func TestAVoterLeavesOnlyIfTheMajorityRemains(t *testing.T) {
	c := newCell(t, 3)
	c.settle(2)
	e := c.parent.Evacuator(noEvacuation{})
	if err := e.BeginLeave(time.Minute, false, false); err != nil {
		t.Fatal(err)
	}
	if done, _ := e.ContinueLeave(); done {
		t.Error("the cell leaves while it still votes")
	}

	c.kill(3)
	if err := e.BeginLeave(time.Minute, false, false); err == nil || !strings.Contains(err.Error(), "add a host") {
		t.Errorf("got %v, want a refusal with a remedy", err)
	}
}

func TestAShutdownHandsOverEvenIfNoFollowerIsCurrent(t *testing.T) {
	c := newCell(t, 3)
	c.settle(1)
	s := c.status(1, 1, 1, 2, 3)
	for i, want := range []uint64{103, 102} {
		s.Members[i+1].Current = false
		c.c.HelperStatus(s)
		if c.wait(time.Second); c.command.Successor != want {
			t.Errorf("with the members %v, the successor is %d, want %d", s.Members, c.command.Successor, want)
		}
	}
}
