package blockd

import (
	"testing"

	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/store"
)

func TestGrowthNeedsTheOwnerAndAMajority(t *testing.T) {
	const size, plenty = 512, 9000 // all in MiB
	for name, c := range map[string]struct {
		available int64
		limits    []int64 // of cells 1 to 3; the first is the owner
		target    int64
		shortCell uint64
	}{
		"room everywhere":              {300, []int64{plenty, plenty, plenty}, 1024, 0},
		"a smaller step suits all":     {0, []int64{plenty, 700, plenty}, 700, 0},
		"a full follower gets time":    {300, []int64{plenty, size, plenty}, 0, 2},
		"until the volume is full too": {100, []int64{plenty, size, plenty}, 1024, 0},
		"a follower is down":           {300, []int64{plenty, 0, plenty}, 1024, 0},
		"one down and one full":        {0, []int64{plenty, 0, size}, 0, 3},
		"both followers are full":      {0, []int64{plenty, size, size}, 0, 2},
		"the owner is full":            {0, []int64{size, plenty, plenty}, 0, 1},
	} {
		var members []memberSpace
		for i, limit := range c.limits {
			members = append(members, memberSpace{store.Member{Cell: uint64(i + 1), Voter: true}, replica.SpaceOffer{Limit: limit << 20}, i == 0})
		}

		target, shortCell := planGrowth(size<<20, nextStep(size<<20, c.available<<20), members)
		if target != c.target<<20 || shortCell != c.shortCell {
			t.Errorf("%s: got %d MiB and cell %d, want %d and %d", name, target>>20, shortCell, c.target, c.shortCell)
		}
	}
}
