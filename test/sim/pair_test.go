package sim

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
)

// smallCluster has one workload with a synchronous volume. The model of blockd fails the run if a write is lost.
type smallCluster struct {
	*World
	t *testing.T
}

func newSmallCluster(t *testing.T, cells int) smallCluster {
	t.Parallel()
	c := smallCluster{form(t, Options{Seed: seeds(1)[0], Cells: cells, Synchronous: true}), t}
	startSynchronous(t, c.World)
	c.awaitCopies(cells)
	return c
}

func (c smallCluster) history() *groupHistory { return c.volumes.group("sync-0") }

func (c smallCluster) owner() *Node {
	return c.nodes[slices.IndexFunc(c.nodes, func(n *Node) bool { return n.ID() == c.history().owner })]
}

func (c smallCluster) pair() (owner, spare *Node) { return c.owner(), c.nodes[1-c.owner().Index] }

func (c smallCluster) volumeOn(n *Node) api.VolumeStatus { return statusOf(c.t, n).Volumes[0] }

func (c smallCluster) awaitCopies(copies int) {
	c.t.Helper()
	until(c.t, c.World, 2*time.Minute, "a healthy volume", func() bool {
		voters, present := c.countVoters(c.history())
		return voters == copies && present == copies && c.volumeOn(c.owner()).State == api.VolumeOK
	})
}

// awaitWrite waits for a write that begins after the call.
func (c smallCluster) awaitWrite(limit time.Duration) {
	c.t.Helper()
	before := c.history().acknowledged
	until(c.t, c.World, limit+2*writeInterval, "a write", func() bool { return c.history().acknowledged > before+1 })
}

func (c smallCluster) promote(n *Node) {
	c.t.Helper()
	payload, _ := json.Marshal(api.VolumeRequest{Name: "sync-0", Owner: uint64(n.ID()), Epoch: c.volumeOn(n).Epoch})
	n.Command(cell.Request{Code: api.CodeVolume, Payload: payload}, func(r cell.Response) {
		if r.Status != api.OK {
			c.t.Errorf("the promotion is refused: %s", r.Text)
		}
	})
}

// stop asks a cell to stop the workload.
func (c smallCluster) stop(n *Node) {
	spec := *n.wanted()[0].applied
	spec.Replicas, spec.StoppedReplicas = 0, 1
	raw, err := workload.Encode(&spec)
	if err != nil {
		c.t.Fatal(err)
	}
	n.Set(synchronousKey, raw, api.ExpectAny, nil)
}

func TestAVolumeGrowsWithItsClusterAndThenFailsOver(t *testing.T) {
	c := newSmallCluster(t, 1)
	first := c.owner()
	instances := first.host.sorted()

	for copies := 2; copies <= 3; copies++ {
		n := c.AddNode()
		n.Boot()
		n.Connect(first)
		c.awaitCopies(copies)
		c.awaitWrite(time.Second)
	}
	if !slices.Equal(first.host.sorted(), instances) {
		t.Error("the growth has restarted the workload")
	}

	first.PowerOff()
	c.awaitWrite(20 * time.Second)
}

func TestNewHostsRaiseNoWarningWhileTheyAreFilled(t *testing.T) {
	c := newSmallCluster(t, 1)
	first := c.owner()
	for range 2 {
		n := c.AddNode()
		n.Boot()
		n.Connect(first)
	}

	isLearner := func(r api.VolumeReplica) bool { return !r.Voter }
	until(t, c.World, 2*time.Minute, "three copies", func() bool {
		status := statusOf(t, first)
		voters, _ := c.countVoters(c.history())

		// The votes that follow take a few commits, which is too short for a notification.
		for _, alarm := range status.Alarms {
			hasSecondVoter := len(slices.DeleteFunc(slices.Clone(status.Volumes[0].Replicas), isLearner)) > 1
			if !hasSecondVoter && alarm.Code == api.AlarmVolumeDegraded && alarm.Severity != api.Info {
				t.Fatalf("got the %s %q", alarm.Severity, alarm.Text)
			}
		}
		return voters == 3 && status.Volumes[0].State == api.VolumeOK
	})
}

func TestAVolumeShrinksWithItsCluster(t *testing.T) {
	c := newSmallCluster(t, 3)
	for copies := 2; copies >= 1; copies-- {
		c.owner().Command(cell.Request{Code: api.CodeLeave, Payload: []byte{0, 60}}, func(r cell.Response) {
			if r.Status != api.OK {
				t.Errorf("the owner cannot leave: %s", r.Text)
			}
		})
		c.awaitCopies(copies)
		c.awaitWrite(10 * time.Second)
	}
}

func TestTheOwnerOfTwoSurvivesTheSpare(t *testing.T) {
	c := newSmallCluster(t, 2)
	owner, spare := c.pair()
	instances := owner.host.sorted()

	spare.PowerOff()
	c.awaitWrite(3 * time.Second)
	run(t, c.World, 10*time.Minute)
	if v := c.volumeOn(owner); v.State != api.VolumeDegraded || len(c.history().members) != 2 {
		t.Errorf("got %+v, want a degraded volume that keeps both members", v)
	}

	spare.Boot()
	c.awaitCopies(2)
	if !slices.Equal(owner.host.sorted(), instances) {
		t.Error("the workload was restarted")
	}
}

func TestPromotingTheSpareOfTwoLosesNothing(t *testing.T) {
	c := newSmallCluster(t, 2)
	owner, spare := c.pair()
	owner.PowerOff()
	run(t, c.World, time.Minute)

	v := c.volumeOn(spare)
	knowsTime := slices.ContainsFunc(v.Replicas, func(r api.VolumeReplica) bool { return !r.InStepUntil.IsZero() })
	if v.State != api.VolumeUnavailable || v.Failover != "none" || !knowsTime {
		t.Fatalf("got %+v, want a volume that waits, and says until when its replicas were in step", v)
	}

	c.promote(spare)
	c.awaitWrite(10 * time.Second)
	owner.Boot()
	c.awaitCopies(2)
	c.awaitWrite(time.Second)
}

func TestTheAlarmNamesTheTakeoverEvenIfTheDeadOwnerIsForgottenFirst(t *testing.T) {
	c := newSmallCluster(t, 2)
	owner, spare := c.pair()
	command := "promote --from " + owner.ID().String()
	owner.PowerOff()
	run(t, c.World, time.Minute)
	spare.terminal().forget(owner.ID(), func(cell.Response) {})
	run(t, c.World, time.Minute)

	alarms := statusOf(t, spare).Alarms
	if !slices.ContainsFunc(alarms, func(a api.Alarm) bool { return strings.Contains(a.Hint, command) }) {
		t.Errorf("no alarm names the command: %+v", alarms)
	}

	c.promote(spare)
	c.awaitWrite(10 * time.Second)
}

func TestAShutdownOfOneOfTwoHostsNeedsNoOperator(t *testing.T) {
	for i, name := range []string{"owner", "spare"} {
		t.Run(name, func(t *testing.T) {
			c := newSmallCluster(t, 2)
			owner, spare := c.pair()
			stopping := []*Node{owner, spare}[i]

			c.isEnding = true
			stopping.shutDown(stopping.saveAndExit)
			until(t, c.World, 15*time.Second, "the shutdown", func() bool { return !stopping.Up() })
			c.awaitWrite(5 * time.Second)
		})
	}
}

func TestAnOwnerThatBootsAloneServesItsVolume(t *testing.T) {
	c := newSmallCluster(t, 2)
	owner, spare := c.pair()
	run(t, c.World, time.Minute) // until the store is saved
	spare.PowerOff()
	owner.PowerOff()

	owner.Boot()
	c.awaitWrite(24 * time.Second)
	if owner.cell.Phase() != cell.Active || len(c.history().members) != 2 {
		t.Error("the cell is still booting, or has changed the members")
	}

	spare.Boot()
	c.awaitCopies(2)
}

func TestASurvivorThatBootsAloneCanBePromoted(t *testing.T) {
	for name, cells := range map[string]int{"of two": 2, "of three": 3} {
		t.Run(name, func(t *testing.T) {
			c := newSmallCluster(t, cells)
			owner := c.owner()
			survivor := c.nodes[(owner.Index+1)%cells]
			run(t, c.World, time.Minute)
			for _, n := range c.nodes {
				n.PowerOff()
			}

			survivor.Boot()
			run(t, c.World, 25*time.Second)
			v := c.volumeOn(survivor)
			isWrong := func(r api.VolumeReplica) bool { return r.Reachable != (r.Cell == survivor.ID().String()) }
			if v.State != api.VolumeUnavailable || slices.ContainsFunc(v.Replicas, isWrong) {
				t.Errorf("got %+v, want an unavailable volume with one reachable replica", v)
			}

			c.promote(survivor)
			c.awaitWrite(10 * time.Second)
			owner.Boot()
			until(t, c.World, time.Minute, "a second voter", func() bool { return c.history().ticket.Exists() })
			c.awaitWrite(time.Second)
		})
	}
}

func TestAStoppedVolumeGrowsWithItsCluster(t *testing.T) {
	c := newSmallCluster(t, 1)
	first := c.owner()
	c.stop(first)
	run(t, c.World, time.Minute)
	first.PowerOff()
	first.Boot()
	run(t, c.World, time.Minute)

	n := c.AddNode()
	n.Boot()
	n.Connect(first)
	until(t, c.World, time.Minute, "a second copy", func() bool {
		voters, _ := c.countVoters(c.history())
		return voters == 2
	})
}

func TestOneOfTwoHostsAcceptsChangesSoonAfterItBootsAlone(t *testing.T) {
	c := newSmallCluster(t, 2)
	owner, spare := c.pair()
	run(t, c.World, time.Minute)
	spare.PowerOff()
	owner.PowerOff()

	owner.Boot()
	c.awaitWrite(24 * time.Second)
	owner.Command(cell.Request{Code: api.CodeCatchUp}, func(r cell.Response) {
		if r.Status != api.OK {
			t.Errorf("a command that only reads is refused: %s", r.Text)
		}
	})

	c.stop(owner)
	until(t, c.World, 30*time.Second, "the stop", func() bool { return c.volumeOn(owner).State == api.VolumeStopped })
}

func TestClustersGrowAndShrinkUnderRandomFaults(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(3) {
		if err := Growing(seed, 5*time.Minute).Run(nil).Failure; err != nil {
			t.Error(err)
		}
	}
}
