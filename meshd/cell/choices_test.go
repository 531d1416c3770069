package cell

import (
	"testing"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// A drained cell, local or remote, keeps its instances but gets no new ones.
// Covers: F68.
func TestDrainedCellsTakeNothingNew(t *testing.T) {
	c := lonely(t)
	for _, id := range []wire.CellID{7, 8} {
		view := &cellView{id: id, hasContact: true, hasStatus: true, status: schema.CellStatus{MemberState: schema.Alive, Incarnation: 1}}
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
	mine := schema.CellContact{SecretHash: 9}
	c.viewIdentity(&cellView{id: 7, hasContact: true, contact: mine})
	if c.duplicateIDSeen != 0 {
		t.Fatal("the cell reported itself as a duplicate ID")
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
