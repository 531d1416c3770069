package crdt

import (
	"testing"

	"colloid.net/meshd/mesh/wire"
)

// A joiner can be sent claims before the contacts that limit them.
func TestClaimsBeyondTheLimitAreDroppedOnceItIsKnown(t *testing.T) {
	known := false
	s := New(Options{Self: 1, ClaimLimit: func(wire.CellID) (uint32, bool) { return 5, known }})
	name := []byte("spread.a")
	accept := func([]byte, Entry) Verdict { return Valid }
	forged := wire.AppendDot(nil, wire.Dot{Actor: 2, Sequence: 6 << wire.CounterBits})
	forge := func() {
		s.MergeVerified(&wire.Record{KeyHash: s.Hash(name), Name: name, Context: forged}, accept)
		s.RaiseStable(forged)
	}

	write := func(sequence uint64) bool {
		dot := wire.Dot{Actor: 2, Sequence: sequence}
		s.MergeVerified(&wire.Record{
			KeyHash: s.Hash(name), Name: name, EntryCount: 1,
			Entries: wire.AppendEntry(nil, dot, []byte("v")), Context: wire.AppendDot(nil, dot),
		}, accept)
		r, found := s.Get(name)
		return found && r.EntryCount() == 1
	}

	if forge(); write(1) {
		t.Fatal("the claim had no effect while the limit was unknown")
	}

	known = true
	if names := s.DropExcessiveClaims(); len(names) != 1 || !write(2) {
		t.Fatalf("the claim still blocks a write; changed %q", names)
	}
	if forge(); !write(3) {
		t.Fatal("a claim beyond the known limit blocks a write")
	}
}
