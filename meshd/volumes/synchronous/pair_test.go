package synchronous

import (
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/mesh/wire"
)

// pairStatus describes a replica of a protected volume on cells 1 and 2, whose ticket names the leader.
func (c *cell) pairStatus(id, leader wire.CellID) *blockpb.Status {
	s := c.status(id, leader, 1, 2)
	s.CastingVote = &blockpb.CastingVote{Denied: id != leader, Protected: leader != 0}
	return s
}

func newPair(t *testing.T, leader wire.CellID) *cell {
	c := newCell(t, 2)
	c.target = leader
	c.c.HelperStatus(c.pairStatus(1, leader))
	c.report(2, c.pairStatus(2, leader), 1, 2)
	c.wait(time.Second)
	return c
}

func TestTheSecondCellVotesAndIsNotCalledMissing(t *testing.T) {
	c := newCell(t, 2)
	c.c.HelperStatus(c.status(1, 1, 1))
	c.report(2, c.status(2, 1))
	c.wait(time.Second)

	c.expectVoters(1, 2)
	if hint := c.alarm(api.AlarmVolumeDegraded).Hint; strings.Contains(hint, "missing") {
		t.Errorf("while the new host copies, the hint is %q", hint)
	}
}

func TestANewVolumeOnTwoCellsWaitsForBothDisks(t *testing.T) {
	c := newCell(t, 2)
	for _, isProtected := range []bool{false, true} {
		s := c.pairStatus(1, 1)
		s.Formatted = false
		s.CastingVote.Protected = isProtected
		c.c.HelperStatus(s)

		c.wait(time.Second)
		if c.command.Mount != isProtected {
			t.Errorf("with %v, the command is %v", s.CastingVote, c.command)
		}
	}
}

func TestAnOwnerThatWritesAloneIsDegraded(t *testing.T) {
	c := newPair(t, 1)
	s := c.pairStatus(1, 1)
	s.CastingVote = &blockpb.CastingVote{Held: true}
	c.c.HelperStatus(s)

	c.wait(time.Second)
	if text := c.alarm(api.AlarmVolumeDegraded).Text; !strings.Contains(text, "only one copy") {
		t.Errorf("the alarm is %q", text)
	}
}

func TestADamagedSpareIsRebuiltOnceTheOwnerHasTheCastingVote(t *testing.T) {
	c := newPair(t, 2)
	c.c.HelperStatus(&blockpb.Status{Group: testGroup, Damaged: true, Problem: "damaged"})
	for _, isHeld := range []bool{false, true} {
		s := c.pairStatus(2, 2)
		s.Members[0].Responding = false
		s.CastingVote = &blockpb.CastingVote{Held: isHeld}
		c.report(2, s, 1, 2)

		c.wait(time.Second)
		if joins := c.command.Action == blockpb.Action_ACTION_JOIN; joins != isHeld {
			t.Errorf("with %v, the command is %v", s.CastingVote, c.command)
		}
	}
}

func TestAStoppingSpareStaysUntilTheOwnerHasTheCastingVote(t *testing.T) {
	c := newPair(t, 1)
	c.Publish(keyOf(hostName, "sync", 2), encode(&blockpb.Host{Port: 1, Stopping: true}))
	for _, isHeld := range []bool{false, true} {
		s := c.pairStatus(1, 1)
		s.CastingVote.Held = isHeld
		c.c.HelperStatus(s)

		c.wait(time.Second)
		if report := c.c.groups[testGroup].reports[1]; !c.command.ExcusePeer || (len(report.Dispensable) > 0) != isHeld {
			t.Errorf("the command is %v, and the report %v", c.command, report)
		}
	}
}

func TestAnOwnerOfTwoWithoutASuccessorDelaysNoShutdown(t *testing.T) {
	c := newPair(t, 1)
	for _, isClosed := range []bool{false, true} {
		c.members[2].Closed = isClosed
		c.wait(2 * time.Second)
		if c.command.Needed == isClosed {
			t.Errorf("the other cell is closed: %v, and the command is %v", isClosed, c.command)
		}
	}
}

// blockd hands over to the successor that it knew when the volume was unmounted, even if that replica has fallen behind since.
func TestAnOwnerOfTwoStaysForASuccessorThatItHadGivenUp(t *testing.T) {
	c := newPair(t, 1)
	leading := c.pairStatus(1, 1)
	leading.Members[1].Current = false
	c.c.HelperStatus(leading)
	c.wait(time.Second)
	if c.command.DelaysShutdown(leading) {
		t.Fatalf("without a successor, the command is %v", c.command)
	}

	if following := c.pairStatus(1, 2); !c.command.DelaysShutdown(following) {
		t.Error("the host may stop before its successor has the casting vote")
	}
}

func TestACloneOfOneOfTwoNeverCampaigns(t *testing.T) {
	c := newCell(t, 3)
	s := c.status(3, 0, 2, 3)
	s.CastingVote = &blockpb.CastingVote{}
	c.c.HelperStatus(s)

	c.wait(time.Minute)
	if c.command.Campaign {
		t.Error("the clone campaigns, and would claim the ticket")
	}
}

func TestASpareThatIsKnownToBeBehindBlamesNoBackup(t *testing.T) {
	c := newPair(t, 2)
	ours, theirs := c.pairStatus(1, 0), c.pairStatus(2, 0)
	ours.CastingVote = &blockpb.CastingVote{Witness: 1}
	theirs.Committed = ours.LastIndex + 1
	theirs.Closed = true
	c.c.HelperStatus(ours)
	c.report(2, theirs, 1, 2)

	c.wait(time.Minute)
	if text := c.alarm(api.AlarmVolumeUnavailable).Text; !strings.Contains(text, "that the other host has acknowledged") {
		t.Errorf("the alarm is %q", text)
	}
}

func TestDivergedReplicasWaitForAnOperator(t *testing.T) {
	c := newPair(t, 2)
	ours, theirs := c.pairStatus(1, 0), c.pairStatus(2, 0)
	ours.Diverged, theirs.Diverged = true, true
	c.c.HelperStatus(ours)
	c.report(2, theirs, 1, 2)

	c.wait(10 * time.Minute)
	if hint := c.alarm(api.AlarmVolumeUnavailable).Hint; !strings.Contains(hint, "--owner") || c.command.Action != blockpb.Action_ACTION_KEEP {
		t.Fatalf("the hint is %q, and the command %v", hint, c.command)
	}

	g := c.c.groups[testGroup]
	err := g.promote(g.epoch())
	c.wait(time.Second)
	if err != nil || c.command.Action != blockpb.Action_ACTION_RECOVER {
		t.Errorf("the promotion returns %v, and the command is %v", err, c.command)
	}
}

func TestAnOwnerWhoseDiskHangsNoLongerCountsAsServing(t *testing.T) {
	c := newPair(t, 1)
	s := c.pairStatus(1, 1)
	s.CastingVote = &blockpb.CastingVote{Held: true}
	s.Stalled = true
	s.Problem = "its disk does not finish writing"
	c.c.HelperStatus(s)
	c.report(2, c.pairStatus(2, 0))
	c.wait(time.Second)

	if alarm := c.alarm(api.AlarmVolumeUnavailable); alarm.Severity != api.Critical || !strings.Contains(alarm.Hint, "promote") {
		t.Errorf("got %+v", alarm)
	}
}

func TestAStuckCopyNamesTheOldReplicaThatTakesItsSpace(t *testing.T) {
	c := newPair(t, 1)
	owner := c.pairStatus(1, 1)
	owner.CastingVote = nil
	owner.Members[1].Voter = false
	c.c.HelperStatus(owner)

	copying := c.status(2, 1)
	copying.Complete = false
	copying.RetiredMib = 590
	c.report(2, copying)
	c.setRoom(2, 0)
	c.wait(time.Second)

	if hint := c.alarm(api.AlarmVolumeDegraded).Hint; !strings.Contains(hint, "590 MiB") || !strings.Contains(hint, testGroup+".retired-") {
		t.Errorf("the hint is %q", hint)
	}
}
