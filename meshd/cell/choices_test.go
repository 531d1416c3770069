package cell

import (
	"testing"
	"time"

	"colloid.net/meshd/state"
	"colloid.net/meshd/wire"
)

// Messages use the highest common version. An observed version overrides the contact for ten seconds, without
// extension.
// Covers: F26.
func TestVersionSelection(t *testing.T) {
	c := lonely(t)
	newVoice(t, c, 20).introduce(c.now)
	c.config.Versions = wire.Versions{Min: 2, Max: 4}
	m := c.members.Get(20)
	if m == nil {
		t.Fatal("20 is no member")
	}
	for _, test := range []struct {
		theirs wire.Versions
		want   uint8
		ok     bool
	}{
		{wire.Versions{Min: 1, Max: 2}, 2, true}, {wire.Versions{Min: 1, Max: 3}, 3, true},
		{wire.Versions{Min: 1, Max: 9}, 4, true}, {wire.Versions{Min: 4, Max: 5}, 4, true},
		{wire.Versions{Min: 1, Max: 1}, 0, false}, {wire.Versions{Min: 5, Max: 6}, 0, false},
	} {
		m.Versions = test.theirs
		if got, ok := c.versionFor(20); ok != test.ok || ok && got != test.want {
			t.Errorf("theirs %v: %d, %t", test.theirs, got, ok)
		}
	}
	m.Versions = wire.Versions{Min: 2, Max: 4}
	begin := c.now
	for c.now = begin; c.now < begin.Add(observedVersionTTL); c.now = c.now.Add(time.Second) {
		c.heardVersion(20, 3)
		if got, _ := c.versionFor(20); got != 3 {
			t.Fatalf("%v after it was heard in 3 it is written to in %d", c.now.Sub(begin), got)
		}
	}
	c.heardVersion(20, 3) // the contact applies for a second between overrides
	if got, _ := c.versionFor(20); got != 4 {
		t.Errorf("after %v the contact does not count: %d", observedVersionTTL, got)
	}
	c.now = c.now.Add(observedVersionGap)
	c.heardVersion(20, 3)
	if got, _ := c.versionFor(20); got != 3 {
		t.Errorf("heard in 3 again after a pause: written to in %d", got)
	}
	c.heardVersion(20, 4)
	if got, _ := c.versionFor(20); got != 4 {
		t.Errorf("observed version matches the contact, but version %d is used", got)
	}
}

// A drained cell, local or remote, keeps its instances but gets no new ones.
// Covers: F68.
func TestDrainedCellsTakeNothingNew(t *testing.T) {
	c := lonely(t)
	for _, id := range []wire.CellID{7, 8} {
		view := &cellView{id: id, hasContact: true, hasStatus: true, status: state.CellStatus{Life: state.Alive, Incarnation: 1}}
		if got := c.healthOf(view); got != healthFull {
			t.Fatalf("cell %v: %d before", id, got)
		}
		c.views.drained[id] = struct{}{}
		if got := c.healthOf(view); got != healthKeep {
			t.Errorf("cell %v: %d while it is drained", id, got)
		}
	}
}

// Covers: F2.
func TestOwnIDWithAnotherSecretIsADuplicate(t *testing.T) {
	c := lonely(t)
	mine := state.CellContact{SecretHash: 9}
	c.viewIdentity(&cellView{id: 7, hasContact: true, contact: mine})
	if c.duplicateIDSeen != 0 {
		t.Fatal("the cell takes itself for another one")
	}
	mine.SecretHash = 10
	c.viewIdentity(&cellView{id: 8, hasContact: true, contact: mine})
	if c.duplicateIDSeen != 0 {
		t.Fatal("another cell was reported as a duplicate ID")
	}
	c.viewIdentity(&cellView{id: 7, hasContact: true, contact: mine})
	if c.duplicateIDSeen == 0 {
		t.Error("the duplicate ID was not detected")
	}
}
