package overlay

import (
	"cmp"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

func contact(id wire.CellID, subnet int) wire.Contact {
	a := netip.AddrFrom4([4]byte{10, byte(subnet >> 8), byte(subnet), byte(id)})
	return wire.Contact{ID: id, Address: netip.AddrPortFrom(a, wire.Port)}
}

// A full bucket keeps its live contacts and replaces a failing one with the newest spare.
// Covers: F38.
func TestLiveContactsStay(t *testing.T) {
	const high = wire.CellID(1) << 63 // all in bucket 0
	table := NewTable(TableOptions{Self: 1, K: 4})
	now := start
	for i := range wire.CellID(4) {
		if v, _ := table.Insert(now.Add(time.Duration(i)), contact(high+i, int(i)), 0); v != Inserted {
			t.Fatalf("contact %d: verdict %v", i, v)
		}
	}

	now = now.Add(time.Minute)
	refresh(table, now, high)
	for i := wire.CellID(10); i < 20; i++ {
		v, oldest := table.Insert(now, contact(high+i, int(i)), time.Nanosecond) // a better RTT causes no eviction
		if v != Spare || oldest.ID != high+1 {
			t.Fatalf("newcomer %d: verdict %v, oldest %v", i, v, oldest.ID)
		}
	}

	if spares := len(table.buckets[0].spares); spares != 4 {
		t.Errorf("%d spares, want k = 4", spares)
	}

	for range FailureThreshold {
		table.Failed(high + 2)
	}

	if _, there := table.Get(high + 2); there {
		t.Error("the failing contact is still there")
	}
	if _, there := table.Get(high + 19); !there {
		t.Error("the newest spare did not take its place")
	}

	for _, id := range []wire.CellID{high, high + 1, high + 3} {
		if _, there := table.Get(id); !there {
			t.Errorf("live contact %v is gone", id)
		}
	}

	table.Failed(high + 3)
	table.Insert(now, contact(high+3, 3), 0)
	table.Failed(high + 3)
	table.Failed(high + 3)
	if _, there := table.Get(high + 3); !there {
		t.Error("failures before an answer were counted")
	}
	if table.Len() != 4 {
		t.Errorf("length %d, want 4", table.Len())
	}
}

// A flood of new contacts evicts no live one.
// Covers: F15.
func TestHostileContacts(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	table := NewTable(TableOptions{Self: 1})
	honest := map[wire.CellID]bool{}
	for i := range 300 {
		id := wire.CellID(random.Uint64())
		if v, _ := table.Insert(start, contact(id, i+1000), 0); v == Inserted {
			honest[id] = true
		}
	}

	for range 1000 {
		table.Insert(start.Add(time.Hour), contact(wire.CellID(random.Uint64()), 7), time.Nanosecond)
	}

	for i := range BucketsMax {
		for _, e := range table.buckets[i].entries {
			delete(honest, e.Contact.ID)
		}
	}

	if len(honest) != 0 {
		t.Errorf("%d honest contacts were pushed out", len(honest))
	}
}

func TestTableRefuses(t *testing.T) {
	table := NewTable(TableOptions{Self: 1})
	for _, c := range []wire.Contact{
		contact(1, 1), contact(0, 1), contact(^wire.CellID(0), 1),
		{ID: 5}, {ID: 5, Address: netip.MustParseAddrPort("10.0.0.1:0")},
		{ID: 5, Address: netip.MustParseAddrPort("224.0.0.1:9")},
		{ID: 5, Address: netip.MustParseAddrPort("[::]:9")},
	} {
		if v, _ := table.Insert(start, c, 0); v != Refused {
			t.Errorf("%+v: got %v, want refused", c, v)
		}
	}

	table.Insert(start, contact(16, 1), 0)
	table.Insert(start, contact(17, 1), 0)
	table.Remove(16)
	table.Remove(1)
	if table.Len() != 1 {
		t.Errorf("length %d after a removal, want 1", table.Len())
	}
}

// Closest agrees with a full sort.
func TestClosestAgainstSort(t *testing.T) {
	random := rand.New(rand.NewPCG(3, 1))
	for range 50 {
		table := NewTable(TableOptions{Self: wire.CellID(random.Uint64())})
		var all []wire.CellID
		for i := range 200 {
			c := contact(wire.CellID(random.Uint64()), i)
			if v, _ := table.Insert(start, c, 0); v == Inserted {
				all = append(all, c.ID)
			}
		}

		target := wire.CellID(random.Uint64())
		slices.SortFunc(all, func(a, b wire.CellID) int { return cmp.Compare(a^target, b^target) })
		var got []wire.CellID
		for _, c := range table.Closest(target, 20, nil) {
			got = append(got, c.ID)
		}

		if !slices.Equal(got, all[:20]) {
			t.Fatalf("closest to %v: %v, want %v", target, got, all[:20])
		}
	}
}

// Any response resets the failure count.
// Covers: F38.
func TestOnlyFailuresInARowCount(t *testing.T) {
	const high = wire.CellID(1) << 63
	table := NewTable(TableOptions{Self: 1, K: 1})
	table.Insert(start, contact(high, 1), 0)
	table.Insert(start, contact(high+1, 2), 0) // goes to the replacement cache

	for range 5 {
		for range FailureThreshold - 1 {
			table.Failed(high)
		}
		refresh(table, start, high)
	}

	if _, there := table.Get(high); !there {
		t.Fatal("an intermittently responding contact was evicted")
	}

	for range FailureThreshold {
		table.Failed(high)
	}

	if _, there := table.Get(high + 1); !there {
		t.Error("the spare did not replace the unresponsive contact")
	}
}

func refresh(table *Table, now clock.Instant, id wire.CellID) {
	e, _ := table.Get(id)
	table.Insert(now, e.Contact, 0)
}
