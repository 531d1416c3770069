package snapshot

import "testing"

// After a volume has returned to its deposed owner, a replica may still have a snapshot from long before the failover.
func TestReturnedVolumeDoesNotMakeAnOldSnapshotCurrent(t *testing.T) {
	const lostFrom = 100
	g := &group{Driver: &Driver{self: 3}, local: &Local{}}
	g.want.Config = config{UID: 1, Epoch: 3, Owner: 1, Returned: true, LostFrom: lostFrom}
	g.want.Config.setMembers(1, 2, 3)

	for name, test := range map[string]struct {
		ballot      Ballot
		taken, want int64
	}{
		"before the failover": {Ballot{Epoch: 1, Owner: 1}, 40, 40},
		"during the failover": {Ballot{Epoch: 2, Owner: 2}, 150, lostFrom},
		"after the return":    {g.want.Config.Ballot, 200, 200},
	} {
		if got := g.currentAt(Position{Ballot: test.ballot, Number: 1}, test.taken); got != test.want {
			t.Errorf("a snapshot from %s was current at %d, want %d", name, got, test.want)
		}
	}
}
