package synchronous

import (
	"slices"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/mesh/wire"
)

func (c *cell) setRoom(id wire.CellID, mib uint32) {
	host := &blockpb.Host{Port: 1, RoomMib: &mib}
	c.Publish(keyOf(hostName, "sync", uint64(id)), encode(host))
	if id == 1 {
		c.c.HelperListed(host)
	}
}

func TestALostReplicaIsRebuiltOnlyWhereItFits(t *testing.T) {
	c := newCell(t, 5)
	c.settle(1)
	for id := range c.members {
		c.setRoom(id, 900)
	}

	expectInvited := func(want ...wire.CellID) {
		t.Helper()
		if got := c.c.groups[testGroup].lead.invited; !slices.Equal(got, want) {
			t.Fatalf("the invited cells are %v, want %v", got, want)
		}
	}

	c.kill(3)
	owner := c.status(1, 1, 1, 2, 3)
	owner.AllocatedMib = 1000
	c.c.HelperStatus(owner)
	c.wait(rebuildDelay + 5*time.Second)
	expectInvited(1, 2, 3)

	c.setRoom(5, 2000)
	c.wait(2 * time.Second)
	expectInvited(1, 2, 5)
}

func TestTheChoiceOfReplicasDoesNotFollowTheVotesThatItMoves(t *testing.T) {
	c := newCell(t, 4)
	c.settle(1)

	// Cell 4 was about to replace cell 3 when that came back. blockd still carries out the changes of earlier commands.
	for _, learner := range []uint64{4, 0, 3, 0} {
		owner := c.status(1, 1, 1, 2, 4, 3)
		for _, m := range owner.Members {
			m.Voter = m.Cell != learner
		}
		c.c.HelperStatus(owner)
		c.wait(time.Second)

		if got := c.c.groups[testGroup].lead.invited; !slices.Equal(got, []wire.CellID{1, 2, 3}) {
			t.Fatalf("with the members %v, the invited cells change to %v", owner.Members, got)
		}
	}
}

func TestANewVolumeAvoidsASmallDisk(t *testing.T) {
	c := newCell(t, 2)
	c.setRoom(1, 100)
	c.wait(2 * time.Second)
	if c.command != nil {
		t.Fatalf("got %v, although another cell has room", c.command)
	}

	c.setRoom(2, 100)
	c.wait(2 * time.Second)
	if c.command.GetAction() != blockpb.Action_ACTION_CREATE {
		t.Fatalf("got %v, want blockd to try, and to report the shortage", c.command)
	}
}

func TestAHandoverWaitsForTheImage(t *testing.T) {
	c := newCell(t, 3)
	c.settle(1)
	c.members[1].Closed = true

	for _, lacksImage := range []bool{true, false} {
		c.lacksImage = lacksImage
		c.target = 2
		c.wait(10 * time.Second)
		if _, stop, _ := c.parent.Gate(testKey, 0); stop == lacksImage {
			t.Fatalf("the image is missing: %t; the workload must stop: %t", lacksImage, stop)
		}
	}
}

func TestAReplicaWithoutRoomMakesWayForASpare(t *testing.T) {
	for name, test := range map[string]struct {
		isFormatted, isStarved bool
		spareMiB               uint32
		want                   []wire.CellID
	}{
		"a new volume":           {false, false, 9000, []wire.CellID{1, 2, 4}},
		"a replica that works":   {true, false, 9000, []wire.CellID{1, 2, 3}},
		"a starved replica":      {true, true, 9000, []wire.CellID{1, 2, 4}},
		"the spare is full, too": {true, true, 0, []wire.CellID{1, 2, 3}},
	} {
		c := newCell(t, 4)
		c.settle(1)
		c.setRoom(3, 0)
		c.setRoom(4, test.spareMiB)
		for id := wire.CellID(1); id <= 3; id++ {
			s := c.status(id, 1, 1, 2, 3)
			s.Formatted = test.isFormatted
			s.Starved = test.isStarved && id == 3
			if id == 1 {
				c.c.HelperStatus(s)
			} else {
				c.report(id, s)
			}
		}

		for range 3 {
			if c.wait(time.Second); !slices.Equal(c.c.groups[testGroup].lead.invited, test.want) {
				t.Fatalf("%s: the invited cells are %v, want %v", name, c.c.groups[testGroup].lead.invited, test.want)
			}
		}
	}
}

func TestAnOwnerWithoutRoomHandsOverToAMajorityThatHasSome(t *testing.T) {
	for thirdMiB, wantsMove := range map[uint32]bool{9000: true, 0: false} {
		c := newCell(t, 3)
		c.settle(1)
		c.setRoom(1, 0)
		c.setRoom(3, thirdMiB)
		owner := c.status(1, 1, 1, 2, 3)
		owner.ShortCell = 1
		c.c.HelperStatus(owner)
		c.wait(3 * time.Second)

		// The report of the shortage ends with the mount.
		c.c.HelperStatus(c.status(1, 1, 1, 2, 3))
		if c.wait(time.Second); (c.command.Transfer != 0) != wantsMove {
			t.Errorf("with %d MiB on the third cell, the command is %v", thirdMiB, c.command)
		}
	}
}

func TestAVolumeDoesNotReturnToAFullDisk(t *testing.T) {
	c := newCell(t, 3)
	c.settle(1)
	c.setRoom(2, 0)
	c.target = 2
	if c.wait(10 * time.Second); c.command.Transfer != 0 {
		t.Errorf("the command is %v", c.command)
	}

	var status api.Status
	if c.c.Status(&status); !status.HasAlarm(api.AlarmVolumeCannotGrow) {
		t.Errorf("the alarms %v do not name the full disk", status.Alarms)
	}
}

func TestOnlyARealChangeOfARoundTripIsPublished(t *testing.T) {
	c := newCell(t, 2)
	for _, step := range []struct{ measured, want time.Duration }{
		{40 * time.Millisecond, 40 * time.Millisecond},
		{38 * time.Millisecond, 40 * time.Millisecond},
		{0, 40 * time.Millisecond}, // meshd has restarted, and the cell is down
		{200 * time.Microsecond, time.Millisecond},
		{1900 * time.Microsecond, time.Millisecond},
		{80 * time.Millisecond, 80 * time.Millisecond},
	} {
		c.members[2].RoundTrip = step.measured
		c.wait(reviewInterval + time.Second)
		if got := c.c.roundTrip(2, 1); got != step.want {
			t.Errorf("after a measurement of %v, the round trip is %v, want %v", step.measured, got, step.want)
		}
	}
}

func TestAHostThatWaitsForMountdDoesNotCountAsForbidding(t *testing.T) {
	c := newCell(t, 1)
	c.c.HelperDisconnected()
	c.Publish(keyOf(hostName, "sync", 1), nil)
	c.c.HelperListed(&blockpb.Host{Refusal: "mountd is not running"})

	for _, want := range []int{1, 0} {
		c.wait(mountdTimeout * 2 / 3)
		var status api.Status
		c.c.Status(&status)
		if len(status.SyncRefusals) != want || len(status.SyncCells) > 0 {
			t.Errorf("got the refusals %v and the cells %v, want %d refusals", status.SyncRefusals, status.SyncCells, want)
		}
	}
}

func TestANewVolumePrefersHostsWithComparableSpace(t *testing.T) {
	for name, test := range map[string]struct {
		rooms         []uint32
		size          string
		isCreatedHere bool
	}{
		"a much smaller disk":    {[]uint32{250, 36000, 36000, 36000}, "", false},
		"enough for its size":    {[]uint32{2000, 36000, 36000, 36000}, " size=1gb", true},
		"a smaller, ample disk":  {[]uint32{36000, 900000, 900000, 900000}, "", true},
		"only one disk is large": {[]uint32{2000, 2000, 2000, 36000}, "", true},
	} {
		c := newCell(t, 4)
		c.spec = specOf(t, "replication sync; volume data /data"+test.size)
		for i, room := range test.rooms {
			c.setRoom(wire.CellID(i+1), room)
		}

		c.wait(2 * time.Second)
		if (c.command != nil) != test.isCreatedHere {
			t.Errorf("%s: the first cell got the command %v", name, c.command)
		}
	}
}
