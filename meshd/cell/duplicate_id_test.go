package cell

import (
	"net/netip"
	"testing"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/store/schema"
)

func TestBootsBehindANATAreNoDuplicateID(t *testing.T) {
	own := schema.Candidate{Address: netip.MustParseAddrPort("192.168.0.2:1")}
	translated := schema.Candidate{Address: netip.MustParseAddrPort("203.0.113.30:1")}

	var w duplicateIDWatch
	for boot := range uint32(10) {
		now := clock.Instant(0).Add(time.Duration(boot+1) * time.Second)
		w.saw(now, []schema.Candidate{own}, boot)
		w.saw(now, []schema.Candidate{translated, own}, boot)
		if w.duplicated(now) {
			t.Fatalf("after %d boots: %+v", boot+1, w)
		}
	}
}

// Two machines overwriting one contact are a duplicate ID. A machine that roams, restarts elsewhere, or moves and
// returns is not.
// Covers: F2, F3.
func TestDuplicateIDIsDistinguishedFromRoaming(t *testing.T) {
	a, b, c := netip.MustParseAddrPort("10.0.0.1:1"), netip.MustParseAddrPort("10.0.0.2:1"), netip.MustParseAddrPort("10.0.0.3:1")
	at := func(d time.Duration) clock.Instant { return clock.Instant(0).Add(d) }
	run := func(pause time.Duration, raise uint32, addresses ...netip.AddrPort) (w duplicateIDWatch, end clock.Instant) {
		for i, address := range addresses {
			end = at(time.Duration(i+1) * pause)
			w.saw(end, []schema.Candidate{{Address: address}}, 1+uint32(i)*raise)
		}
		return w, end
	}

	turns := []netip.AddrPort{a, b, a, b, a}
	if w, end := run(time.Second, 1, turns...); !w.duplicated(end) || w.duplicated(end.Add(duplicateIDWindow+1)) {
		t.Errorf("twins: %+v", w)
	}

	for name, w := range map[string]func() (duplicateIDWatch, clock.Instant){
		"roams":           func() (duplicateIDWatch, clock.Instant) { return run(time.Second, 0, turns...) },
		"moves":           func() (duplicateIDWatch, clock.Instant) { return run(time.Second, 1, a, b, c, b, c) },
		"there and back":  func() (duplicateIDWatch, clock.Instant) { return run(time.Second, 1, a, b, a) },
		"stays":           func() (duplicateIDWatch, clock.Instant) { return run(time.Second, 1, a, a, a, a, a) },
		"once in a while": func() (duplicateIDWatch, clock.Instant) { return run(duplicateIDWindow, 1, turns...) },
	} {
		if w, end := w(); w.duplicated(end) {
			t.Errorf("%s: %+v", name, w)
		}
	}
}
