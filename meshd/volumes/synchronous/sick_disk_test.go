package synchronous

import (
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
)

// setDisks makes cell 1 the owner, and gives the replicas on cells 1 to 3 these times for a sync.
func (c *cell) setDisks(times ...time.Duration) {
	for i, measured := range times {
		id := wire.CellID(i + 1)
		s := c.status(id, 1, 1, 2, 3)
		s.SyncMicroseconds = uint32(measured.Microseconds())
		s.Slow = measured > 500*time.Millisecond
		if id == 1 {
			c.c.HelperStatus(s)
		} else {
			c.report(id, s)
		}
	}
}

func (c *cell) alarm(code api.AlarmCode) api.Alarm {
	var status api.Status
	c.c.Status(&status)
	if i := slices.IndexFunc(status.Alarms, func(a api.Alarm) bool { return a.Code == code }); i >= 0 {
		return status.Alarms[i]
	}
	return api.Alarm{}
}

const fastDisk, slowDisk = 2 * time.Millisecond, 3 * time.Second

func TestASlowOwnerHandsOver(t *testing.T) {
	c := newCell(t, 3)
	c.settle(1)
	c.setDisks(slowDisk, fastDisk, fastDisk)
	c.wait(slowTimeout - 2*time.Second)
	const comparison = "3s for an fsync, while the fastest replica takes 2ms"
	if alarm := c.alarm(api.AlarmVolumeSickDisk); c.command.Transfer != 0 || !strings.Contains(alarm.Text, comparison) {
		t.Fatalf("got %v and %+v, want only an alarm", c.command, alarm)
	}

	// The disk recovers once the workload has stopped.
	c.wait(5 * time.Second)
	c.setDisks(fastDisk)
	c.wait(5 * time.Second)
	if flight := c.c.groups[testGroup].reports[1].Flight; c.command.Transfer != 102 || c.command.Mount || flight.GetTo() != 2 {
		t.Fatalf("got %v and the record %v, want a handover to cell 2", c.command, flight)
	}
}

// stall lets the owner's replica hang on its disk, and then return without having heard the others.
func (c *cell) stall() {
	s := c.status(1, 1, 1, 2, 3)
	s.SyncMicroseconds, s.Slow = uint32(slowDisk.Microseconds()), true
	for _, m := range s.Members[1:] {
		m.Responding, m.Current = false, false
	}

	c.c.HelperStatus(s)
	c.wait(time.Second)
	c.setDisks(slowDisk)
}

func TestAFlightDoesNotDependOnTheSickDisk(t *testing.T) {
	c := newCell(t, 3)
	c.spec = specOf(t, "replication sync; stop_grace 20s; volume data /data")
	c.settle(1)
	c.setDisks(slowDisk, fastDisk, fastDisk)
	c.wait(slowTimeout / 2)
	if alarm := c.alarm(api.AlarmVolumeSickDisk); alarm.Severity != api.Critical {
		t.Errorf("while every commit takes seconds, the alarm is %+v", alarm)
	}

	c.stall()
	c.wait(slowTimeout/2 + 3*time.Second)
	if c.command.Transfer == 0 {
		t.Fatalf("a stall has delayed the handover: %v", c.command)
	}

	c.wait(10 * time.Second)
	c.stall()
	c.wait(5 * time.Second)
	if c.command.Abort {
		t.Fatal("the mount is aborted within stop_grace")
	}

	c.wait(5*time.Second + unmountGrace)
	if !c.command.Abort || c.command.Mount {
		t.Fatalf("the owner still waits for its workload to stop: %v", c.command)
	}
}

func TestASlowOwnerStaysIfMovingWouldNotHelp(t *testing.T) {
	for name, arrange := range map[string]func(*cell){
		"all disks are busy":     func(c *cell) { c.setDisks(slowDisk, 400*time.Millisecond, 400*time.Millisecond) },
		"only one is faster":     func(c *cell) { c.setDisks(slowDisk, fastDisk, slowDisk) },
		"the third cell is down": func(c *cell) { c.kill(3) },
		"no_failover is set": func(c *cell) {
			c.spec = specOf(t, "replication sync; no_failover true; volume data /data")
			c.changes++
		},
		"no other cell can run the workload": func(c *cell) {
			c.members[2].Closed = true
			c.members[3].Closed = true
		},
		"it is slow only now and then": func(c *cell) {
			for range 10 {
				c.wait(slowTimeout / 2)
				c.setDisks(fastDisk)
				c.wait(time.Second)
				c.setDisks(slowDisk)
			}
			c.setDisks(fastDisk)
		},
	} {
		c := newCell(t, 3)
		c.settle(1)
		c.setDisks(slowDisk, fastDisk, fastDisk)
		arrange(c)
		if c.wait(3 * slowTimeout); c.command.Transfer != 0 || !c.command.Mount {
			t.Errorf("%s: the command is %v", name, c.command)
		}
	}
}

func TestALoadThatMovesAlongIsMovedOnceADay(t *testing.T) {
	for age, moves := range map[time.Duration]bool{time.Hour: false, flightPause: true} {
		c := newCell(t, 3)
		c.settle(1)
		c.setDisks(slowDisk, fastDisk, fastDisk)
		previous := c.c.groups[testGroup].reports[2]
		previous.Flight = &blockpb.Flight{To: 1, Time: c.Wall().Add(-age).Unix()}
		if c.wait(3 * slowTimeout); (c.command.Transfer != 0) != moves {
			t.Errorf("%v after the last handover, the command is %v", age, c.command)
		}
	}
}

func TestAnOwnerWhoseDiskKeepsFailingHandsOver(t *testing.T) {
	for faults, moves := range map[uint32]bool{1: false, faultsMax: true} {
		c := newCell(t, 3)
		c.settle(1)
		s := c.status(1, 1, 1, 2, 3)
		s.DiskFaults = faults
		c.c.HelperStatus(s)
		if c.wait(5 * time.Second); (c.command.Transfer != 0) != moves || c.alarm(api.AlarmVolumeSickDisk).Code == "" {
			t.Errorf("after %d faults, the command is %v", faults, c.command)
		}
	}
}

func TestStatusNamesAFollowerThatFallsBehind(t *testing.T) {
	c := newCell(t, 3)
	c.settle(1)
	s := c.status(1, 1, 1, 2, 3)
	s.Members[2].Current = false
	s.Laggard = &blockpb.Laggard{Cell: 3, BacklogMib: 600, RateKib: 2048}
	c.c.HelperStatus(s)
	c.wait(time.Second)

	alarm := c.alarm(api.AlarmVolumeDegraded)
	want := wire.CellID(3).String() + " is 600 MiB behind and receives 2.0 MiB/s, so a failover would take about 5m10s"
	if !strings.Contains(alarm.Text, want) || strings.Contains(alarm.Hint, "missing host") {
		t.Fatalf("got %+v", alarm)
	}
}

func TestAFullFollowerIsNamedBeforeAndDuringAFailover(t *testing.T) {
	c := newCell(t, 3)
	c.settle(2)
	leader := c.status(2, 2, 1, 2, 3)
	leader.Laggard = &blockpb.Laggard{Cell: 3, BacklogMib: 15, RateKib: 2048}
	c.report(2, leader, 1, 2, 3)
	full := c.status(3, 2, 1, 2, 3)
	full.Starved = true
	c.report(3, full)
	c.wait(time.Second)

	name := wire.CellID(3).String()
	if alarm := c.alarm(api.AlarmVolumeDegraded); !strings.Contains(alarm.Text, name+" is full") || strings.Contains(alarm.Text, "take about") {
		t.Errorf("before the failover, got %+v", alarm)
	}

	c.kill(2)
	c.c.HelperStatus(c.status(1, 0, 1, 2, 3))
	c.wait(time.Second)
	if alarm := c.alarm(api.AlarmVolumeUnavailable); !strings.Contains(alarm.Text, name) || !strings.Contains(alarm.Hint, "Free ") {
		t.Errorf("during the failover, got %+v", alarm)
	}
}

// damaged describes the stopped replica on a cell.
func damaged(id wire.CellID, isRescuable bool) *blockpb.Status {
	return &blockpb.Status{Group: testGroup, Volume: testVolume, Replica: 100 + uint64(id), Damaged: true, Closed: true,
		Formatted: true, Rescuable: isRescuable, Problem: "the replica is damaged"}
}

func TestADamagedReplicaIsSetAsideOnlyIfAMajorityCanRebuildIt(t *testing.T) {
	for name, test := range map[string]struct {
		hasMissedIt, thirdHearsLeader, isSetAside bool
	}{
		"the leader's report is old": {false, true, false},
		"the leader has gone since":  {true, false, false},
		"the majority is there":      {true, true, true},
	} {
		c := newCell(t, 3)
		c.settle(2)
		leader := c.status(2, 2, 1, 2, 3)
		leader.Members[0].Responding = !test.hasMissedIt
		c.report(2, leader, 1, 2, 3)
		third := c.status(3, 2, 1, 2, 3)
		third.HasLeader = test.thirdHearsLeader
		c.report(3, third)

		c.c.HelperStatus(damaged(1, true))
		if c.wait(time.Second); (c.command.Action == blockpb.Action_ACTION_JOIN) != test.isSetAside {
			t.Errorf("%s: the command is %v", name, c.command)
		}
	}
}

func (c *cell) promote() (response controller.Response) {
	request := api.VolumeRequest{Name: testGroup, Owner: 1, Epoch: c.c.groups[testGroup].epoch()}
	c.c.Volume(testGroup).Execute(request, func(r controller.Response) { response = r })
	c.wait(time.Second)
	return response
}

func TestAFlawedReplicaIsNotPromotedIfTheOthersCanElectAnOwner(t *testing.T) {
	copying := &blockpb.Status{Group: testGroup, Volume: testVolume, Replica: 101, Formatted: true, Size: 1 << 30}
	for _, own := range []*blockpb.Status{damaged(1, true), copying} {
		c := newCell(t, 3)
		c.settle(2)
		c.c.HelperStatus(own)
		c.wait(time.Second)
		if response := c.promote(); c.command.Action == blockpb.Action_ACTION_RECOVER || response.Text == "" {
			t.Errorf("%v: got %+v and %v", own, response, c.command)
		}
	}
}

// Whatever has stopped a volume, its alarm names a step that is possible, and none that deletes reachable data.
func TestEveryStoppedVolumeHasAWayOut(t *testing.T) {
	const bringBack, repair, promote, export = "Bring the missing", "returns by itself", "volumes promote", "blockd export"
	const remove, restore = "volumes rm", "colloid restore"
	closed := &blockpb.Status{Group: testGroup, Volume: testVolume, Closed: true, Formatted: true, Problem: "input/output error"}
	copying := &blockpb.Status{Group: testGroup, Volume: testVolume, Formatted: true, Size: 1 << 30}
	nameless := &blockpb.Status{Group: testGroup, Damaged: true, Closed: true, Rescuable: true, Problem: "no checkpoint"}

	for name, test := range map[string]struct {
		own, others *blockpb.Status // the others are down if nil
		want        []string
	}{
		"all are damaged":               {damaged(1, true), damaged(2, true), []string{promote}},
		"the last one is damaged":       {damaged(1, true), nil, []string{bringBack, promote}},
		"it has lost its name":          {nameless, damaged(2, false), []string{promote}},
		"all are beyond rescue":         {damaged(1, false), damaged(2, false), []string{export, restore}},
		"all disks fail":                {closed, closed, []string{repair, export, restore}},
		"the last one is in a copy":     {copying, nil, []string{bringBack, export, promote}},
		"the last one is new":           {&blockpb.Status{Group: testGroup, Volume: testVolume}, nil, []string{bringBack, remove, restore}},
		"the last one is beyond rescue": {damaged(1, false), nil, []string{bringBack, export, restore}},
	} {
		c := newCell(t, 3)
		c.settle(1)
		c.c.HelperStatus(test.own)
		for id := wire.CellID(2); id <= 3; id++ {
			if test.others == nil {
				c.kill(id)
			} else {
				c.report(id, test.others)
			}
		}

		c.wait(time.Minute)
		hint := c.alarm(api.AlarmVolumeUnavailable).Hint
		for _, step := range []string{bringBack, repair, promote, export, remove, restore} {
			if strings.Contains(hint, step) != slices.Contains(test.want, step) {
				t.Errorf("%s: the hint is %q, want %q", name, hint, test.want)
			}
		}

		c.promote()
		recovers := c.command.Action == blockpb.Action_ACTION_RECOVER && c.command.Volume == testVolume
		if recovers != slices.Contains(test.want, promote) {
			t.Errorf("%s: after a promotion, the command is %v", name, c.command)
		}
	}
}

// Cell 1 has the replica of the former cell 4, as after a restore from an image.
func TestTheReplicaOfAFormerIdentityIsDeletedOnlyBesideALiveMajority(t *testing.T) {
	for name, test := range map[string]struct {
		invited   []uint64
		dead      []wire.CellID
		isDeleted bool
	}{
		"the reports are older than the copy": {invited: []uint64{2, 3, 4}},
		"it replaces its original":            {invited: []uint64{1, 2, 3}, dead: []wire.CellID{4}, isDeleted: true},
		"it replaces another replica":         {invited: []uint64{1, 2, 4}, dead: []wire.CellID{3}, isDeleted: true},
		"the majority is lost":                {invited: []uint64{1, 2, 3}, dead: []wire.CellID{3, 4}},
	} {
		c := newCell(t, 4)
		for _, id := range test.dead {
			c.kill(id)
		}
		for id := wire.CellID(2); id <= 4; id++ {
			c.report(id, c.status(id, 2, 2, 3, 4), test.invited...)
		}

		c.c.HelperStatus(c.status(4, 0, 2, 3, 4))
		c.wait(2 * retireDelay)
		if (c.command.Action == blockpb.Action_ACTION_DELETE) != test.isDeleted || len(c.command.Peers) > 0 {
			t.Errorf("%s: the command is %v", name, c.command)
		}
	}
}
