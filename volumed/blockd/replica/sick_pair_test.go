package replica

import (
	"cmp"
	"slices"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/blockpb"
)

// pause stops the cell's process, as a write to a stalled disk does. Its timer may fire before it reads its messages.
func (c *cell) pause(duration time.Duration) {
	c.pausedUntil = c.now + duration
	c.later(duration, c.replica.Tick)
	c.runFor(duration)
}

func TestTheSpareTakesOverFromADiskThatStallsAndThenHangs(t *testing.T) {
	forPairs(t, firstWitness, func(p *pair) {
		p.owner.pause(1900 * time.Millisecond) // the simulated spare would campaign after 2 s
		p.runFor(time.Second)
		p.owner.hungUntil = p.now + time.Hour
		p.spare.expectFlushWithin(30 * time.Second)
	})
}

func TestAStutteringOwnerLeavesTheTicketFree(t *testing.T) {
	for _, isIdle := range []bool{false, true} {
		forPairs(t, firstWitness, func(p *pair) {
			p.isIdle = isIdle
			for range 5 {
				p.runFor(6*time.Second + p.upTo(time.Second))
				p.owner.pause(1500 * time.Millisecond)
			}
			p.runFor(15 * time.Second)
			p.expect(p.counts["won claims"] == 0, "no claim")

			p.isIdle = false
			p.owner.switchOff()
			p.spare.expectFlushWithin(15 * time.Second)
		})
	}
}

func TestAStutteringOwnerStillNoticesADeadSpare(t *testing.T) {
	withAndWithoutWitness(t, func(p *pair) {
		p.spare.switchOff()
		for range 8 {
			p.owner.pause(time.Second)
			p.runFor(50 * time.Millisecond)
		}
		p.expect(p.owner.status().Casting.Held, "the owner to go on alone")
	})
}

func TestASpareThatHasDelayedNoWriteIsTakenBackSoon(t *testing.T) {
	withAndWithoutWitness(t, func(p *pair) {
		p.isIdle = true
		p.noScrubs = true
		for range 4 {
			p.runFor(10 * time.Second)
			p.spare.pause(2 * claimDelay)
			woke := p.now
			p.awaitProtection()
			p.expect(p.now-woke < 4*probationMin, "no back-off")
		}
	})
}

// simulateSickPair makes one replica at a time sick. The volume must keep committing, and lose no flush.
func simulateSickPair(seed uint64) error {
	p := newPair(seed, firstWitness, map[string]int{})
	p.noScrubs = true
	if p.failure != nil {
		return p.failure
	}
	p.watchLeases()

	for round := 0; round < 2 && p.failure == nil; round++ {
		sick, healthy := p.owner, p.spare
		if p.random.IntN(3) == 0 {
			sick, healthy = healthy, sick
		}

		p.isIdle = p.random.IntN(2) == 0
		for range p.random.IntN(4) {
			p.runFor(p.upTo(2 * time.Second))
			sick.pause(p.upTo(3 * time.Second))
		}
		p.runFor(p.upTo(2 * time.Second))
		p.isIdle = false

		writers := []*cell{healthy}
		switch p.random.IntN(4) {
		case 0:
			sick.disk.delay = SlowSync + p.upTo(time.Second)
			writers = p.wanted // only meshd moves a volume off a slow disk
		case 1:
			sick.hungUntil = p.now + 30*time.Second
		case 2:
			sick.pausedUntil = p.now + 30*time.Second
		default:
			sick.switchOff()
		}

		stamp, began := p.stamp, p.now
		p.await("a flush", func() bool {
			return slices.ContainsFunc(writers, func(c *cell) bool { return c.hasFlushedSince(stamp) })
		})
		p.expect(p.now-began < 30*time.Second, "a flush while a replica is sick")

		p.isIdle = true
		sick.disk.delay = 0
		sick.switchOn()
		p.runFor(35 * time.Second)
		p.awaitProtection()
	}
	return p.failure
}

func TestTheFirstTickAfterARestLeavesTheTicketFree(t *testing.T) {
	for situation, seed := range map[string]uint64{
		"only the owner has stored a write so far": 600177,
		"the answer to the last beat is unread":    601906,
	} {
		if err := simulateSickPair(seed); err != nil {
			t.Errorf("%s: %v", situation, err)
		}
	}
}

func TestTwoReplicasGoOnWhileEitherIsSick(t *testing.T) {
	seeds := cmp.Or(*seedCount, uint64(testenv.Size(testenv.Seeds(20), 2000)))
	for seed := *firstSeed; seed < *firstSeed+seeds; seed++ {
		if err := simulateSickPair(seed); err != nil {
			t.Fatalf("-seed %d: %v", seed, err)
		}
	}
}

func TestAnOwnerHandsOverOnlyWithoutMeshdAndOnRequest(t *testing.T) {
	withAndWithoutWitness(t, func(p *pair) {
		keepsMount := func(silence time.Duration) bool {
			return p.owner.replica.Command(&blockpb.Desired{Mount: true}, silence).Mount
		}

		p.isIdle = true
		p.noScrubs = true
		p.runFor(5 * time.Second)
		p.expect(keepsMount(time.Hour), "no handover without a request")

		p.spare.replica.RequestHandover()
		p.runFor(time.Second)
		p.expect(keepsMount(time.Second) && p.owner.status().Leading, "no handover while meshd runs")
		p.expect(!keepsMount(unattendedAfter), "a handover")

		p.runFor(requestLife)
		p.expect(keepsMount(time.Hour), "the request to expire")
	})
}
