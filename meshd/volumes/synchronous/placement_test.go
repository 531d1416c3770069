package synchronous

import (
	"slices"
	"testing"
	"time"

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
	c.c.HelperStatus(c.status(1, 1, 1, 2, 3))
	c.wait(rebuildDelay + 5*time.Second)
	expectInvited(1, 2, 3)

	c.setRoom(5, 2000)
	c.wait(2 * time.Second)
	expectInvited(1, 2, 5)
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
