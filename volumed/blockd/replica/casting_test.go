package replica

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/blockpb"
	"colloid.net/volumed/blockd/store"
)

const (
	noWitness = iota
	firstWitness
	secondWitness
)

func (w *world) becomePair(witness uint64) {
	w.wanted = w.cells[:2]
	w.sizes = []int{1, 2, 2, 2, 3}
	w.witnesses = simWitnesses{current: witness, objects: map[objectName]uint64{}}
}

// pair is a world with two replicas.
type pair struct {
	*world
	owner, spare *cell // as of the last awaitProtection
}

func newPair(seed, witness uint64, counts map[string]int) *pair {
	p := &pair{world: newWorld(seed, false, counts)}
	p.becomePair(witness)
	p.calm = true
	p.mayRest = true
	p.awaitRecovery()
	p.awaitProtection()
	return p
}

// forPairs runs a story on a few protected pairs.
func forPairs(t *testing.T, witness uint64, story func(*pair)) {
	t.Helper()
	for seed := *firstSeed; seed < *firstSeed+cmp.Or(*seedCount, 3); seed++ {
		p := newPair(seed, witness, map[string]int{})
		if p.failure == nil {
			story(p)
		}
		if p.failure != nil {
			t.Fatalf("witness %d, -seed %d: %v", witness, seed, p.failure)
		}
	}
}

// withAndWithoutWitness is like forPairs, for a story that does not depend on the kind of ticket.
func withAndWithoutWitness(t *testing.T, story func(*pair)) {
	t.Helper()
	forPairs(t, noWitness, story)
	forPairs(t, firstWitness, story)
}

func (w *world) expect(holds bool, what string) {
	if !holds {
		w.failf("expected %s:%s", what, w.describe())
	}
}

// catch is like await, for a state that may last only until the next event.
func (w *world) catch(what string, holds func() bool) {
	for deadline := w.now + time.Minute; w.failure == nil && !holds(); w.runFor(w.queue[0].at - w.now + 1) {
		w.expect(w.now < deadline, what)
	}
}

func (c *cell) status() Status {
	if c.replica == nil {
		return Status{}
	}
	return c.replica.Status()
}

func (c *cell) ticket() store.Ticket { return c.status().State.Ticket }

func (c *cell) cutOff() {
	for other := range simCells {
		c.blocked[c.number][other] = true
		c.blocked[other][c.number] = true
	}
}

func (c *cell) switchOff() {
	c.offUntil = c.now + 24*time.Hour
	c.stop(true)
}

func (c *cell) switchOn() {
	c.offUntil = 0
	c.start()
}

// restore boots the cell from an image of its disk.
func (c *cell) restore(image *simDisk) {
	c.switchOff()
	c.disk = image
	c.switchOn()
}

// awaitProtection waits until both replicas have saved a ticket of the current witness.
func (p *pair) awaitProtection() {
	p.await("protection", func() bool {
		l := p.leader()
		return p.settled() && l.status().Casting.Protected && l.ticket().Witness == p.witnesses.current && l.mount != nil
	})
	if p.failure == nil {
		p.owner = p.leader()
		p.spare = p.wanted[1-slices.Index(p.wanted, p.owner)]
	}
}

// hasFlushedSince reports whether the cell has acknowledged a write with a later stamp.
func (c *cell) hasFlushedSince(stamp uint64) bool {
	m := c.mount
	return m != nil && m.flushed > 0 && m.writes[m.flushed-1].stamp > stamp
}

func (c *cell) expectFlushWithin(limit time.Duration) {
	stamp, began := c.stamp, c.now
	c.await("a flush", func() bool { return c.hasFlushedSince(stamp) })
	c.expect(c.now-began <= limit, fmt.Sprintf("a flush within %v, not after %v", limit, c.now-began))
}

func (c *cell) expectToWait() {
	term := c.status().State.Term
	c.runFor(20 * time.Second)
	status := c.status()
	c.expect(status.State.Term == term && !status.Leading && status.Casting.Denied, "the survivor to wait, and to say why")
}

// leaveSpareBehind switches the spare off, and lets the owner write alone.
func (p *pair) leaveSpareBehind() {
	p.spare.switchOff()
	p.owner.expectFlushWithin(3 * time.Second)
}

// catchRenewal runs until a cell has a new ticket in its log, and does not know that it is committed.
func (c *cell) catchRenewal() {
	c.catch("a renewal", func() bool {
		return c.replica != nil && len(slices.Collect(c.replica.store.UnappliedChanges())) > 0
	})
}

// disturbChanges adds faults while a change of the members or the ticket is under way, which chance alone would rarely hit.
func (p *pair) disturbChanges(last uint64) {
	if p.calm {
		return
	}

	for _, c := range p.cells {
		if c.replica == nil || c.replica.members.proposed <= last {
			continue
		}

		last = c.replica.members.proposed
		if p.random.IntN(3) == 0 {
			p.after(p.upTo(30*time.Millisecond), p.split)
		}
	}
	p.after(10*time.Millisecond, func() { p.disturbChanges(last) })
}

func (p *pair) split() {
	p.counts["splits"]++
	p.wanted[p.random.IntN(len(p.wanted))].cutOff()
	p.after(p.upTo(12*time.Second), p.heal)
	for _, c := range p.wanted {
		if p.random.IntN(3) == 0 {
			c.stop(true)
		}
	}
}

func (p *pair) injectFault() {
	p.isIdle = p.random.IntN(4) == 0
	switch p.random.IntN(16) {
	case 0:
		p.witnesses.downUntil = p.now + p.upTo(15*time.Second)
	case 1:
		clear(p.witnesses.objects)
	case 2:
		p.witnesses.current = p.random.Uint64N(3)
	case 3, 4:
		p.split()
	case 5, 6:
		p.changeMembers()
	case 7, 8:
		p.heal()
	default:
		p.world.injectFault()
	}
}

func simulatePair(seed uint64, counts map[string]int) error {
	p := newPair(seed, min(seed%5, firstWitness), counts)
	p.calm = false
	p.fixedMembers = seed%2 == 0
	if p.fixedMembers { // a transfer ends a lease early
		p.watchLeases()
	}

	p.disturbChanges(0)
	for range 30 {
		p.runFor(p.upTo(6 * time.Second))
		p.injectFault()
	}

	// Late claims arrive, sick disks recover, and a new witness takes the place of one that has lost its objects.
	p.endFaults()
	p.wanted = p.cells[:2]
	p.isIdle = true
	p.runFor(40 * time.Second)
	p.witnesses.current *= 3

	// A volume that reports protection survives the loss of its spare, and with a witness that of its owner.
	p.awaitProtection()
	if p.failure != nil {
		return p.failure
	}

	p.isIdle = false
	victim, survivor := p.spare, p.owner
	if p.witnesses.current != noWitness && p.random.IntN(3) > 0 {
		victim, survivor = survivor, victim
	}
	victim.switchOff()
	survivor.stop(true)
	survivor.expectFlushWithin(30 * time.Second)
	return p.failure
}

func TestTwoReplicasLoseNoFlush(t *testing.T) {
	seeds := uint64(testenv.Seeds(20))
	if testenv.IsSoak() {
		seeds = 2000
	}
	seeds = cmp.Or(*seedCount, seeds)

	counts := map[string]int{}
	for seed := *firstSeed; seed < *firstSeed+seeds; seed++ {
		if err := simulatePair(seed, counts); err != nil {
			t.Fatalf("-seed %d: %v", seed, err)
		}
	}

	t.Log(counts)
	for _, name := range []string{"won claims", "refused claims", "witness timeouts", "retired tickets", "splits", "transfers",
		"copied extents", "deposed mounts", "rests"} {
		if counts[name] == 0 && seeds >= 20 {
			t.Errorf("the runs had no %s", name)
		}
	}
}

func TestAHealthyPairCommitsOnBothDisks(t *testing.T) {
	withAndWithoutWitness(t, func(p *pair) {
		requests := p.counts["witness requests"]
		for range 2000 {
			p.runFor(2 * time.Millisecond)
			p.expect(p.spare.status().LastIndex >= p.owner.status().State.Index, "every commit on the spare")
		}
		p.expect(p.counts["witness requests"] == requests, "no request to the witness")
	})
}

func TestAnIdlePairRestsAndRenewsHourly(t *testing.T) {
	p := newPair(1, firstWitness, map[string]int{})
	p.isIdle = true
	p.noScrubs = true
	old, requests := p.owner.ticket(), p.counts["witness requests"]

	p.runFor(ticketLife - 30*time.Second)
	p.catch("the renewal", func() bool {
		p.expect(p.owner.status().Casting.Report().Protected && p.spare.status().Casting.Report().Protected, "no reason for an alarm")
		return p.witnesses.objects[nameOf(old)] == ticketRetired
	})

	p.runFor(time.Minute)
	p.expect(p.witnesses.objects[nameOf(old)] == ticketRetired, "the old ticket to be retired")
	p.expect(p.counts["witness requests"] == requests+3, "one issue, one check and one retirement")
	p.expect(p.owner.replica.Rest.IsPossible() && p.spare.replica.Rest.IsPossible(), "both replicas to rest")
	if p.failure != nil {
		t.Fatal(p.failure)
	}
}

func TestTheOwnerOfAPairGoesOnAlone(t *testing.T) {
	testenv.Full(t)
	for name, c := range map[string]struct {
		fail  func(*cell)
		pause time.Duration
	}{
		"power cut": {(*cell).switchOff, 2 * time.Second},
		"split":     {(*cell).cutOff, 2 * time.Second},
		"hung disk": {func(c *cell) { c.hungUntil = c.now + 10*time.Second }, 3 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			withAndWithoutWitness(t, func(p *pair) {
				mount := p.owner.mount
				c.fail(p.spare)
				p.runFor(50 * time.Millisecond)
				p.owner.expectFlushWithin(c.pause)

				p.runFor(8 * time.Second)
				status := p.owner.status()
				p.expect(status.Casting.Held && !status.Casting.Report().Protected && status.Lease > p.now, "a lease without protection")

				p.heal()
				p.spare.switchOn()
				p.awaitProtection()
				p.expect(p.owner.mount == mount && len(p.owner.status().Notes.Won) == 0, "the same mount, and no note")
			})
		})
	}
}

func TestAPlannedStopOfTheSparePausesNoWrite(t *testing.T) {
	withAndWithoutWitness(t, func(p *pair) {
		p.owner.replica.ExcusePeer(true)
		p.runFor(2 * probationMin)
		p.spare.switchOff()
		p.owner.expectFlushWithin(claimDelay / 2)
	})
}

func TestTheSpareTakesOverOnlyWithAWitness(t *testing.T) {
	forPairs(t, firstWitness, func(p *pair) {
		p.owner.switchOff()
		p.spare.expectFlushWithin(15 * time.Second)
	})
	forPairs(t, noWitness, func(p *pair) {
		p.owner.switchOff()
		p.witnesses.current = firstWitness // too late
		p.spare.expectToWait()
	})
}

func TestAnElectionWithBothReplicasClaimsNothing(t *testing.T) {
	forPairs(t, firstWitness, func(p *pair) {
		p.owner.stop(false)
		p.owner.start()
		p.awaitProtection()
		p.expect(p.counts["won claims"] == 0, "no claim")
	})
}

func TestAStaleSurvivorWaits(t *testing.T) {
	for name, disturb := range map[string]func(*simWitnesses){
		"sound witness":   func(*simWitnesses) {},
		"emptied witness": func(w *simWitnesses) { clear(w.objects) },
		"hung witness":    func(w *simWitnesses) { w.downUntil = time.Hour },
		"removed witness": func(w *simWitnesses) { w.current = noWitness },
		"another witness": func(w *simWitnesses) { w.current = secondWitness },
	} {
		t.Run(name, func(t *testing.T) {
			forPairs(t, firstWitness, func(p *pair) {
				p.leaveSpareBehind()
				p.owner.switchOff()
				disturb(&p.witnesses)
				p.spare.switchOn()
				p.spare.expectToWait()

				isRefused := errors.Is(p.spare.status().Casting.Denial, ErrRefused)
				p.expect(isRefused == (p.witnesses.downUntil == 0), "the witness's answer in the status")

				p.owner.switchOn()
				p.awaitRecovery()
			})
		})
	}
}

func TestARestoredWinnerAsksTheWitnessAgain(t *testing.T) {
	forPairs(t, firstWitness, func(p *pair) {
		p.leaveSpareBehind()
		image := p.owner.disk.clone()
		p.spare.switchOn()
		p.awaitProtection()
		p.runFor(time.Second)

		p.spare.switchOff()
		p.owner.restore(image)
		p.owner.expectToWait()
	})
}

// The former owner has won the applied ticket, and does not know that its successor's ticket is committed.
func TestALaterTicketInTheLogSuspendsTheCastingVote(t *testing.T) {
	forPairs(t, noWitness, func(p *pair) {
		p.owner.unmount()
		p.owner.replica.Transfer(p.spare.id)
		p.owner.catchRenewal()
		p.blocked[p.spare.number][p.owner.number] = true
		p.runFor(100 * time.Millisecond)

		p.owner.cutOff()
		p.owner.expectToWait()
		p.spare.expectFlushWithin(time.Second)
	})
}

// The spare knows of the new ticket, but cannot use it without the old one. It must leave it to the owner.
func TestTicketsAreClaimedOldestFirst(t *testing.T) {
	forPairs(t, firstWitness, func(p *pair) {
		p.leaveSpareBehind()
		p.spare.switchOn()
		p.spare.catchRenewal()
		p.owner.cutOff()
		p.runFor(100 * time.Millisecond)

		p.owner.switchOff()
		p.spare.expectToWait()
		p.owner.switchOn()
		p.owner.expectFlushWithin(15 * time.Second)
	})
}

// After a power cut, such a replica is back at the old ticket.
func TestAnUnsavedTicketIsNeitherClaimedNorReliedOn(t *testing.T) {
	for _, isOwner := range []bool{true, false} {
		forPairs(t, firstWitness, func(p *pair) {
			p.isIdle = true
			p.noScrubs = true
			p.runFor(5 * time.Second)
			slow, old := map[bool]*cell{true: p.owner, false: p.spare}[isOwner], p.owner.ticket()

			p.witnesses.current = secondWitness
			slow.catchRenewal()
			slow.hungUntil = p.now + 10*time.Second // the sync of the entry has begun, and that of its commit will hang
			p.runFor(time.Second)
			p.expect(slow.ticket() != old && !p.owner.status().Casting.Protected, "a new ticket, but no protection")
			p.expect(p.witnesses.objects[nameOf(old)] == ticketFree, "the old ticket to stay")

			map[bool]*cell{true: p.spare, false: p.owner}[isOwner].switchOff()
			p.runFor(8 * time.Second)
			p.expect(p.counts["won claims"] == 0, "no claim")
		})
	}
}

func TestTheCastingVoteWaitsForItsNote(t *testing.T) {
	withAndWithoutWitness(t, func(p *pair) {
		p.spare.switchOff()
		p.runFor(claimDelay / 2)
		applied := p.owner.status().State.Index

		p.owner.hungUntil = p.now + 5*time.Second
		p.runFor(2 * time.Second)
		p.expect(p.owner.replica.casting.hasWon() && p.owner.status().State.Index == applied, "a ticket, but no commit")
	})
}

// The spare and the casting vote are a majority too, so the casting vote must not be ahead of its holder's disk.
func TestTheCastingVoteWaitsForItsHoldersDisk(t *testing.T) {
	withAndWithoutWitness(t, func(p *pair) {
		r := p.owner.replica
		r.ExcusePeer(true)
		p.runFor(time.Second)

		p.owner.hungUntil = p.now + 5*time.Second
		p.runFor(2 * time.Second)
		p.expect(r.raft.BasicStatus().GetCommit() <= r.syncedIndex(), "no commit that the owner could lose")
	})
}

func TestTicketsNameTheOwnerWhileTheWitnessIsDown(t *testing.T) {
	forPairs(t, firstWitness, func(p *pair) {
		p.leaveSpareBehind()
		p.witnesses.downUntil = time.Hour
		p.spare.switchOn()
		p.await("two copies", func() bool { return p.owner.status().Casting.Protected })
		p.leaveSpareBehind()

		p.spare.switchOn()
		p.await("two copies", func() bool { return p.owner.status().Casting.Protected })
		p.witnesses.downUntil = 0
		p.awaitProtection()
	})
}

func TestASpareThatCannotReadTheTicketSaysSo(t *testing.T) {
	forPairs(t, noWitness, func(p *pair) {
		p.witnesses.current = firstWitness
		p.witnesses.blocked = p.spare
		p.runFor(witnessTimeout / 2)
		p.expect(!p.owner.status().Casting.Protected, "no protection before the answer")

		p.runFor(2 * witnessTimeout)
		vote := p.spare.status().Casting.Report()
		p.expect(vote.Protected && vote.Denied && vote.Denial == blockpb.Denial_DENIAL_NO_ANSWER, "two copies without a failover")

		clear(p.witnesses.objects)
		p.witnesses.blocked = nil
		p.runFor(2 * witnessRetry)
		p.awaitProtection()
		p.owner.switchOff()
		p.spare.expectFlushWithin(15 * time.Second)
	})
}

func TestAVolumeGrowsAndShrinksUnderOneMount(t *testing.T) {
	withAndWithoutWitness(t, func(p *pair) {
		mount := p.owner.mount
		for _, size := range []int{1, 2, 3, 2, 3, 1, 3} {
			clear(p.witnesses.objects) // no step may depend on the witness
			p.wanted = p.cells[:size]
			for deadline := p.now + time.Minute; p.failure == nil && !p.settled(); {
				p.owner.expectFlushWithin(claimDelay)
				p.expect(p.now < deadline, "the members to settle")
			}
		}
		p.expect(p.owner.mount == mount, "the same mount")
	})
}

func TestTheSpareMayDieWhileThreeVotersShrinkToTwo(t *testing.T) {
	const moment = TickInterval / 2
	for _, isBefore := range []bool{true, false} {
		withAndWithoutWitness(t, func(p *pair) {
			p.wanted = p.cells[:3]
			p.awaitRecovery()

			p.wanted = p.cells[:2]
			if !isBefore {
				p.catch("two voters", func() bool { return p.owner.replica.store.State.CountVoters() == 2 })
				p.runFor(moment)
			}
			p.leaveSpareBehind()
			p.runFor(5 * time.Second)
			p.owner.expectFlushWithin(3 * time.Second)
		})
	}
}

func TestASecondVoterMayFailAsItJoins(t *testing.T) {
	withAndWithoutWitness(t, func(p *pair) {
		p.wanted = p.cells[:1]
		p.awaitRecovery()

		p.wanted = p.cells[:2]
		p.catch("a second voter", func() bool { return p.owner.replica.isVoter(p.spare.id) })
		p.leaveSpareBehind()
	})
}

func TestALostSpareIsReplacedOrRemoved(t *testing.T) {
	withAndWithoutWitness(t, func(p *pair) {
		p.spare.wipe()
		p.awaitProtection()

		p.leaveSpareBehind()
		p.wanted = []*cell{p.owner}
		p.awaitRecovery()
	})
}

func TestAFullSpareRefusesNoWrite(t *testing.T) {
	withAndWithoutWitness(t, func(p *pair) {
		p.discards = 0
		disk := p.spare.disk
		disk.host = &simHost{size: int64(len(disk.allocated)) * simExtentSize, disks: []*simDisk{disk}, counts: p.counts}
		for end := p.now + 10*time.Second; p.failure == nil && p.now < end; {
			p.owner.expectFlushWithin(claimDelay)
		}
		p.expect(p.owner.status().Casting.Held, "the owner to write alone")

		disk.host = nil
		p.awaitProtection()
	})
}

func TestASpareThatKeepsFailingIsTakenBackLater(t *testing.T) {
	forPairs(t, noWitness, func(p *pair) {
		var waited time.Duration
		for range 4 {
			p.spare.cutOff()
			p.runFor(2 * claimDelay)
			p.heal()

			healed := p.now
			p.awaitProtection()
			waited = p.now - healed
		}
		p.expect(waited >= 8*probationMin, "the probation to double")
	})
}

// divergences are the ways in which both replicas of a pair get writes of their own. They leave the two apart.
var divergences = map[string]func(*pair){
	"lying witness": func(p *pair) {
		p.witnesses.lies = true
		p.isIdle = true // so that both logs continue from the same entry, in the same term
		p.runFor(5 * time.Second)
		p.owner.cutOff()
		p.owner.stop(true)
		p.isIdle = false
		p.spare.expectFlushWithin(time.Minute)
	},
	"restored witness": func(p *pair) {
		backup := maps.Clone(p.witnesses.objects)
		p.leaveSpareBehind()
		p.witnesses.objects = backup
		p.spare.cutOff()
		p.spare.switchOn()
		p.spare.expectFlushWithin(time.Minute)
	},
	"disk restored within a ticket": func(p *pair) {
		image := p.owner.disk.clone()
		p.runFor(time.Second + p.upTo(3*time.Second))
		p.spare.switchOff()
		p.owner.restore(image)
	},
	"disk restored to an earlier ticket": func(p *pair) {
		p.witnesses.current = noWitness
		p.awaitProtection()
		owner, spare, image := p.owner, p.spare, p.owner.disk.clone()

		p.runFor(3 * time.Second)
		owner.stop(true)
		p.awaitProtection()
		p.runFor(3 * time.Second)
		p.owner, p.spare = owner, spare
		spare.switchOff()
		owner.restore(image)
	},
}

func (p *pair) expectBothToStop() {
	var applied []uint64
	for _, c := range p.wanted {
		c.cutOff()
		c.switchOff() // the evidence must be on the disks
		c.switchOn()
		applied = append(applied, c.status().State.Index)
	}

	// Only one of them hears the other at first.
	first := p.random.IntN(2)
	p.blocked[first][1-first] = false
	p.runFor(time.Second)
	p.heal()
	p.runFor(5 * time.Second)

	for i, c := range p.wanted {
		c.cutOff()
		c.stop(true)
		p.runFor(20 * time.Second)
		status := c.status()
		p.expect(status.Notes.Diverged && !status.HasLeader && status.State.Index == applied[i], "both to stop as they were")
	}
	p.heal()
}

func TestReplicasThatHaveDivergedStopUntilOneIsRecovered(t *testing.T) {
	testenv.Full(t)
	for name, diverge := range divergences {
		for _, apart := range []time.Duration{0, 10 * time.Second} {
			t.Run(fmt.Sprint(name, " for ", apart), func(t *testing.T) {
				forPairs(t, firstWitness, func(p *pair) {
					p.mayDiverge = true
					p.noScrubs = true
					diverge(p)
					p.owner.expectFlushWithin(time.Minute)
					p.runFor(apart)

					p.mounts = []*mount{p.owner.mount}
					p.expectBothToStop()

					p.owner.stop(false)
					p.owner.id++
					err := Recover(p.owner.disk.Files(), store.Member{Replica: p.owner.id, Cell: uint64(p.owner.number), Voter: true}, 1)
					p.expect(err == nil, "a recovery")
					p.spare.wipe()
					p.mayDiverge = false
					p.awaitRecovery()
				})
			})
		}
	}
}
