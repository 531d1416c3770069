package snapshot

import "testing"

// Every new volume begins in epoch 1, so a later volume with the same name and owner repeats the ballots of an earlier one.
func TestRollbackConcernsOnlyItsOwnVolume(t *testing.T) {
	ballot := Ballot{Epoch: 1, Owner: 1}
	g := &group{Driver: &Driver{self: ballot.Owner}, local: &Local{}}
	g.want.Config.UID = 1
	g.want.Config.Ballot = ballot
	g.local.Head.Position = Position{Ballot: ballot, Number: 1}

	g.detectRollback(Position{Ballot: ballot, Number: 2})
	if !g.unfit() {
		t.Fatal("an owner that lacks a peer's snapshot may serve")
	}

	g.want.Config.UID = 3
	if g.unfit() {
		t.Fatal("the owner may not serve a new volume, because an earlier one was rolled back")
	}
}
