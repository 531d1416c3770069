package swim

import (
	"testing"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// All timeouts except the extension scale with the Lifeguard multiplier.
// Covers: F62.
func TestTimeoutsScaleWithHealth(t *testing.T) {
	b := newBench(peerA, peerB, peerC)
	p := b.peer(peerA)
	for doubt := 1; doubt <= healthMax; doubt++ {
		factor := time.Duration(doubt)
		if b.Health() != doubt {
			t.Fatalf("multiplier %d, want %d", b.Health(), doubt)
		}

		p.reporters, p.extended = 0, false
		if got := b.suspicionDuration(p); got != factor*suspicionTimeout {
			t.Errorf("multiplier %d: %v alone", doubt, got)
		}

		p.extended = true
		if got := b.suspicionDuration(p); got != factor*suspicionTimeout+extension {
			t.Errorf("multiplier %d: %v with the extension", doubt, got)
		}

		p.reporters, p.extended = suspicionReporters-1, false
		if got := b.suspicionDuration(p); got != factor*suspicionTimeout {
			t.Errorf("multiplier %d: %v with too few reporters", doubt, got)
		}

		p.reporters = suspicionReporters
		if got := b.suspicionDuration(p); got != factor*suspicionFloor {
			t.Errorf("multiplier %d: %v with enough reporters", doubt, got)
		}

		b.health.worsen()
	}

	if b.Health() != healthMax {
		t.Errorf("multiplier %d, at most %d", b.Health(), healthMax)
	}
}

// Late ticks worsen the health score, and answered probes improve it.
// Covers: F62.
func TestLateTicksWorsenHealth(t *testing.T) {
	b := newBench(peerA)
	answered := func() {
		ping := b.probe(t)
		b.receive(peerA, wire.TypePong, ping.nonce, wire.AppendPing(nil, addressOf(selfID)))
	}

	answered()
	if b.Health() != 1 {
		t.Fatalf("multiplier %d while all is well", b.Health())
	}

	b.now = b.Deadline().Add(lateMin)
	b.Tick(b.now)
	if b.Health() != 1 {
		t.Errorf("multiplier %d after a tick that is just in time", b.Health())
	}

	for range 3 {
		b.now = b.Deadline().Add(lateMin + time.Millisecond)
		b.Tick(b.now)
		for _, m := range b.take() { // respond promptly, so that only the tick is late
			if m.kind == wire.TypePing {
				b.outstanding.take(b.now, m.to, m.nonce)
				b.cancelSuspicion(b.now, b.members.Get(m.to))
			}
		}
	}

	worst := b.Health()
	if worst != 4 {
		t.Errorf("multiplier %d after three late ticks, want 4", worst)
	}

	for i := range 3 {
		answered()
		if b.Health() != worst-1-i {
			t.Errorf("multiplier %d after %d answers", b.Health(), i+1)
		}
	}
}

// Covers: F36.
func TestNoSuspicionWithoutPathThroughNAT(t *testing.T) {
	b := newBench(peerA, peerB, peerC)
	b.options.MaySuspect = func(_ clock.Instant, m *overlay.Member) bool { return m.ID != peerB }
	b.pass(time.Minute, peerB)
	if len(b.claims) != 0 {
		t.Fatalf("claims %v", b.claims)
	}

	b.options.MaySuspect = nil
	b.pass(time.Minute, peerB)
	if len(b.claims) < 2 || b.claims[1].status.MemberState != schema.Dead {
		t.Errorf("without the excuse: claims %v", b.claims)
	}
}
