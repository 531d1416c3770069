package synchronous

import (
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/mesh/wire"
)

// setHost plays a change in the state of a cell's blockd.
func (c *cell) setHost(id wire.CellID, host *blockpb.Host) {
	host.Port = 1
	if id == 1 {
		c.c.HelperListed(host)
	} else {
		c.Publish(keyOf(hostName, "sync", uint64(id)), encode(host))
	}
	c.wait(time.Second)
}

func (c *cell) shutDown(id wire.CellID) { c.setHost(id, &blockpb.Host{Stopping: true}) }

func TestTheOwnerLetsOnlyAMinorityShutDown(t *testing.T) {
	c := newCell(t, 3)
	c.settle(1)

	c.shutDown(2)
	if got := c.c.groups[testGroup].reports[1].Dispensable; !slices.Equal(got, []uint64{2}) {
		t.Errorf("with one stopping follower, %v may exit", got)
	}

	c.shutDown(3)
	if got := c.c.groups[testGroup].reports[1].Dispensable; len(got) > 0 {
		t.Errorf("with two stopping followers, %v may exit", got)
	}
}

func TestAStoppingFollowerStaysWhileItRelaysForTheOther(t *testing.T) {
	c := newCell(t, 3)
	c.settle(1)

	c.relays = map[wire.CellID]wire.CellID{3: 2}
	c.shutDown(2)
	if got := c.c.groups[testGroup].reports[1].Dispensable; len(got) > 0 {
		t.Errorf("%v may exit, although the owner has no other path to a follower", got)
	}

	c.relays = nil
	c.wait(2 * stepInterval)
	if got := c.c.groups[testGroup].reports[1].Dispensable; !slices.Equal(got, []uint64{2}) {
		t.Errorf("with a direct path to the other follower, %v may exit", got)
	}
}

func TestTheOwnerNamesTheRelaysThatItNeeds(t *testing.T) {
	c := newCell(t, 4)
	c.settle(1)
	mounted := c.status(1, 1, 1, 2, 3)
	mounted.Attached = true
	c.c.HelperStatus(mounted)

	expect := func(situation string, want ...uint64) {
		t.Helper()
		c.wait(reviewInterval)
		if got := c.c.hosts[1].Relays; !slices.Equal(got, want) {
			t.Errorf("%s, the relays are %v, want %v", situation, got, want)
		}
	}

	c.relays = map[wire.CellID]wire.CellID{3: 4}
	expect("before any shutdown", 4)

	c.shutDown(4)
	expect("with a direct path to one follower")

	c.shutDown(2)
	expect("when that follower stops too", 4)

	c.c.HelperStatus(c.status(1, 1, 1, 2, 3))
	expect("after the unmount")
}

func TestARelayWithoutAReplicaStaysWhileItIsNeeded(t *testing.T) {
	for name, release := range map[string]func(*cell){
		"the owner can do without it":         func(c *cell) { c.setHost(2, &blockpb.Host{}) },
		"the owner has stopped its workloads": func(c *cell) { c.setHost(2, &blockpb.Host{Relays: []uint64{1}, Stopping: true}) },
		"the owner is dead":                   func(c *cell) { c.kill(2) },
	} {
		c := newCell(t, 4)
		c.setHost(2, &blockpb.Host{Relays: []uint64{1}})
		if !c.isRelaying {
			t.Fatal("the relay would exit without the owner's consent")
		}

		c.c.HelperDisconnected()
		c.isRelaying = false
		c.setHost(1, &blockpb.Host{})
		if !c.isRelaying {
			t.Fatal("a restarted blockd has not been told that its host is a relay")
		}

		release(c)
		c.wait(time.Second)
		if c.isRelaying {
			t.Errorf("%s, but the relay stays", name)
		}
	}
}

func TestAStoppingFollowerStaysWhileItIsNeeded(t *testing.T) {
	for name, release := range map[string]func(*cell){
		"the owner can do without it": func(c *cell) {
			report := &blockpb.Report{Status: c.status(2, 2, 1, 2, 3), Led: 5, Dispensable: []uint64{1}}
			c.Publish(keyOf(testGroup, "sync", 2), encode(report))
		},
		"all hosts have stopped their workloads": func(c *cell) {
			c.shutDown(3)
			if !c.command.Needed {
				t.Error("the replica exits before the owner")
			}
			c.shutDown(2)
		},
		"no leader is left": func(c *cell) { c.c.HelperStatus(c.status(1, 0, 1, 2, 3)) },
	} {
		c := newCell(t, 3)
		c.settle(2)
		c.shutDown(1)
		if !c.command.Needed {
			t.Fatal("the replica exits without the owner's consent")
		}

		release(c)
		c.wait(silenceMax + time.Second)
		if c.command.Needed {
			t.Errorf("%s, but the replica stays", name)
		}
	}
}

func TestACloneDoesNotTakeThePlaceOfItsOriginal(t *testing.T) {
	c := newCell(t, 4)
	c.c.HelperStatus(c.status(1, 1, 1, 3, 4))
	c.report(3, c.status(3, 1, 1, 3, 4))
	c.report(4, c.status(4, 1, 1, 3, 4))

	c.report(2, c.status(3, 0, 1, 3, 4))
	c.setHost(2, &blockpb.Host{Key: []byte("clone")})
	isClone := func(p *blockpb.Peer) bool { return string(p.Key) == "clone" }
	if len(c.command.Peers) != 2 || slices.ContainsFunc(c.command.Peers, isClone) {
		t.Errorf("the peers are %v", c.command.Peers)
	}

	// The clone is now the only spare, but must first get a replica of its own.
	c.kill(4)
	c.c.HelperStatus(c.status(1, 1, 1, 3, 4))
	c.wait(2 * rebuildDelay)
	c.expectVoters(1, 3, 4)
}

func TestAlarmsAboutDelaysNameCPUPressure(t *testing.T) {
	c := newCell(t, 3)
	c.settle(1)
	s := c.status(1, 1, 1, 2, 3)
	s.Slow = true
	s.Members[1].Responding = false
	c.c.HelperStatus(s)

	stalled := c.status(3, 1, 1, 2, 3)
	stalled.Stalled = true
	stalled.Problem = "its disk does not finish writing"
	c.report(3, stalled)

	for _, isStarved := range []bool{true, false} {
		c.setHost(1, &blockpb.Host{CpuPressure: isStarved})
		c.setHost(3, &blockpb.Host{CpuPressure: isStarved})
		for _, code := range []api.AlarmCode{api.AlarmVolumeSickDisk, api.AlarmVolumeReplicaSilent, api.AlarmVolumeReplicaFailing} {
			alarm := c.alarm(code)
			if strings.Contains(alarm.Text, "CPU pressure") != isStarved || strings.Contains(alarm.Hint, "CPU") != isStarved {
				t.Errorf("CPU pressure is %v, and %s is %+v", isStarved, code, alarm)
			}
		}
	}
}

// The CLI repeats its request until it sees a new epoch, which follows blockd's report only at the next step.
func TestARepeatedPromotionIsNotRefusedOnceItHasWorked(t *testing.T) {
	c := newCell(t, 3)
	c.settle(2)
	c.kill(2)
	c.kill(3)
	c.c.HelperStatus(c.status(1, 0, 1, 2, 3))
	c.wait(time.Second)
	c.promote()

	generation := c.command.Generation
	elected := c.status(1, 1, 1)
	elected.Leading = false // it has yet to apply its log
	for _, recovered := range []*blockpb.Status{c.status(1, 0, 1), elected, c.status(1, 1, 1)} {
		c.wait(time.Second)
		recovered.Generation = generation
		c.c.HelperStatus(recovered)
		if !recovered.HasLeader {
			continue
		}

		if response := c.promote(); response.Text != "" {
			t.Errorf("the request was refused: %s", response.Text)
		}
	}
}
