package sim

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
)

func newWitnessedPair(t *testing.T) smallCluster {
	c := newSmallCluster(t, 2)
	c.SetWitness(true)
	c.awaitFailover("quorum")
	run(t, c.World, time.Minute) // until the store is saved
	return c
}

func (c smallCluster) awaitFailover(kind string) {
	c.t.Helper()
	until(c.t, c.World, 3*time.Minute, "failover "+kind, func() bool {
		v := c.volumeOn(c.owner())
		return v.Failover == kind && (v.Witness == "") == (kind == "none") && v.State == api.VolumeOK
	})
}

func (c smallCluster) awaitAlarmText(n *Node, text string) {
	c.t.Helper()
	until(c.t, c.World, time.Minute, "an alarm with "+text, func() bool {
		return slices.ContainsFunc(statusOf(c.t, n).Alarms, func(a api.Alarm) bool { return strings.Contains(a.Text, text) })
	})
}

func TestWithAWitnessEitherOfTwoHostsMayFail(t *testing.T) {
	c := newWitnessedPair(t)
	for range 2 {
		owner := c.owner()
		owner.PowerOff()
		c.awaitWrite(15 * time.Second)
		owner.Boot()
		c.awaitFailover("quorum")
		run(t, c.World, time.Minute)
	}

	c.SetWitness(false)
	c.awaitFailover("none")
}

func TestWithAWitnessASpareThatBootsAloneTakesOver(t *testing.T) {
	c := newWitnessedPair(t)
	owner, spare := c.pair()
	owner.PowerOff()
	spare.PowerOff()
	c.SetWitnessDown(true)

	spare.Boot()
	c.awaitAlarmText(spare, "neither the other replica nor the witness")
	c.SetWitnessDown(false)
	c.awaitWrite(10 * time.Second)
}

func TestTheWitnessRefusesAStaleSurvivor(t *testing.T) {
	testenv.Full(t)
	c := newWitnessedPair(t)
	owner, spare := c.pair()
	spare.PowerOff()
	c.awaitWrite(3 * time.Second)
	owner.PowerOff()

	spare.Boot()
	c.awaitAlarmText(spare, "the witness has refused")
	run(t, c.World, 10*time.Minute)
	v := c.volumeOn(spare)
	if v.Serving || !slices.ContainsFunc(v.Replicas, func(r api.VolumeReplica) bool { return r.Denial == api.DenialTaken }) {
		t.Errorf("got %+v, want a volume that waits, and a replica that is known to be stale", v)
	}

	owner.Boot()
	c.awaitFailover("quorum")
}

func TestWhileTheWitnessIsDownTheOwnerSurvivesTheSpare(t *testing.T) {
	testenv.Full(t)
	c := newWitnessedPair(t)
	owner, spare := c.pair()
	c.SetWitnessDown(true)
	c.awaitFailover("none")
	c.awaitAlarmText(owner, "cannot use the witness")

	spare.PowerOff()
	c.awaitWrite(3 * time.Second)
	spare.Boot()
	c.SetWitnessDown(false)
	c.awaitFailover("quorum")
}

func TestAnOwnerThatLosesBothTheSpareAndTheWitnessCanBePromoted(t *testing.T) {
	c := newWitnessedPair(t)
	owner, spare := c.pair()
	c.SetWitnessDown(true)
	spare.PowerOff()
	c.awaitAlarmText(owner, "nor the witness")

	c.promote(owner)
	c.awaitWrite(20 * time.Second)
}

func TestIndependentPromotionsBothStop(t *testing.T) {
	for survivor := range 2 {
		t.Run(fmt.Sprint(survivor), func(t *testing.T) {
			c := newWitnessedPair(t)
			c.SetWitnessDown(true)
			for _, n := range c.nodes {
				n.PowerOff()
			}

			for _, n := range c.nodes {
				n.Boot()
				c.awaitAlarmText(n, "nor the witness")
				c.promote(n)
				until(t, c.World, time.Minute, "the promotion", func() bool { return servesVolume(n, "sync-0") })
				n.PowerOff()
			}

			for _, n := range c.nodes {
				n.Boot()
			}
			c.awaitAlarmText(c.nodes[survivor], "promoted independently")
			run(t, c.World, 5*time.Minute)
			for i, n := range c.nodes {
				if r := c.volumeOn(n).Replicas[i]; servesVolume(n, "sync-0") || !r.Diverged || !r.HasData {
					t.Fatalf("n%d serves the volume, or cannot be chosen: %+v", i, r)
				}
			}

			c.promote(c.nodes[survivor])
			c.awaitWrite(time.Minute)
			c.awaitCopies(2)
			if c.owner() != c.nodes[survivor] {
				t.Error("the volume has not continued on the chosen host")
			}
		})
	}
}
