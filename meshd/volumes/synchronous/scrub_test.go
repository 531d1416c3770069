package synchronous

import (
	"slices"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/mesh/wire"
)

const testScrub = 40

// finishScrub reports a checksum for each of the cells 1 to 3, of which cell 1 leads.
func (c *cell) finishScrub(sums [3]uint64) {
	for i, sum := range sums {
		id := wire.CellID(i + 1)
		s := c.status(id, 1, 1, 2, 3)
		s.Scrub = &blockpb.Scrub{Index: testScrub, Sum: sum}
		if id == 1 {
			c.c.HelperStatus(s)
		} else {
			c.report(id, s)
		}
	}

	c.wait(3 * time.Second)
}

func TestOnlyAMajorityCondemnsAReplica(t *testing.T) {
	for _, test := range []struct {
		sums      [3]uint64
		dead      wire.CellID
		want      string
		isAlarmed bool
	}{
		{[3]uint64{1, 1, 1}, 0, api.ScrubVerified, false},
		{[3]uint64{1, 3, 1}, 0, api.ScrubVerified, false},
		{[3]uint64{1, 3, 3}, 0, api.ScrubDamaged, false},
		{[3]uint64{1, 3, 0}, 0, api.ScrubDiffers, false},
		{[3]uint64{1, 3, 5}, 0, api.ScrubDiffers, true},
		{[3]uint64{1, 3, 3}, 3, api.ScrubDiffers, true}, // giving up a second replica would stop the volume
	} {
		c := newCell(t, 3)
		c.settle(1)
		if test.dead != 0 {
			c.kill(test.dead)
		}

		c.finishScrub(test.sums)
		var status api.Status
		c.c.Status(&status)
		got := status.Volumes[0].Replicas[0].Scrub
		isAlarmed := slices.ContainsFunc(status.Alarms, func(a api.Alarm) bool { return a.Severity == "critical" })

		givesUp := c.command.FailedScrub == testScrub
		if got != test.want || givesUp != (got == api.ScrubDamaged) || isAlarmed != test.isAlarmed {
			t.Errorf("%+v: got %q, the command %v and the alarms %v", test, got, c.command, status.Alarms)
		}
	}
}

func TestACopyDoesNotVoteWithItsSource(t *testing.T) {
	for _, test := range []struct {
		source wire.CellID // of the replica on cell 3
		want   string
	}{
		{2, api.ScrubDiffers},
		{0, api.ScrubDiffers},
		{1, api.ScrubDamaged},
	} {
		c := newCell(t, 3)
		c.settle(1)
		c.finishScrub([3]uint64{1, 3, 0})
		s := c.status(3, 1, 1, 2, 3)
		s.Scrub = &blockpb.Scrub{Index: testScrub, Sum: 3}
		c.Publish(keyOf(testGroup, "sync", 3), encode(&blockpb.Report{Status: s, Unverified: &blockpb.Copy{Source: uint64(test.source)}}))
		c.wait(3 * time.Second)

		got := c.c.groups[testGroup].scrubResult(1)
		if givesUp := c.command.FailedScrub != 0; got != test.want || givesUp != (got == api.ScrubDamaged) {
			t.Errorf("%+v: got %q and the command %v", test, got, c.command)
		}
	}
}

func TestACopyIsUnverifiedUntilAllReplicasAgree(t *testing.T) {
	c := newCell(t, 3)
	c.settle(2)
	expect := func(when string, want bool) {
		t.Helper()
		c.wait(3 * time.Second)
		if got := c.c.groups[testGroup].reports[1].Unverified; (got != nil) != want {
			t.Fatalf("%s, the unverified copy is %v", when, got)
		}
	}

	expect("at first", false)
	s := c.status(1, 2, 1, 2, 3)
	s.Complete = false
	c.c.HelperStatus(s)
	expect("during a copy", true)
	c.c.HelperDisconnected()
	c.wait(2 * offlineDelay)
	c.c.HelperListed(&blockpb.Host{Port: 1})
	c.settle(2)
	expect("after a restart of blockd", true)
	c.finishScrub([3]uint64{1, 1, 3})
	expect("while a replica differs", true)
	c.finishScrub([3]uint64{1, 1, 1})
	expect("after all have agreed", false)
}

func TestAVolumeIsScrubbedOnceAWeek(t *testing.T) {
	c := newCell(t, 3)
	c.settle(1)
	expectAfter := func(delay time.Duration, want uint64) {
		t.Helper()
		c.now = c.now.Add(delay)
		if c.wait(3 * time.Second); c.command.Scrub != want {
			t.Fatalf("after %v, the command is %v, want scrub %d", delay, c.command, want)
		}
	}

	expectAfter(scrubInterval-time.Hour, 0)
	expectAfter(time.Hour, 1)
	c.finishScrub([3]uint64{1, 1, 1})
	expectAfter(scrubInterval-time.Hour, 1)
	expectAfter(time.Hour, testScrub+1)
}
