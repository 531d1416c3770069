package plan

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// commitPrice holds the round trips for which the commits of a synchronous volume wait.
type commitPrice struct {
	usual    time.Duration
	degraded time.Duration // while the nearest follower is down; 0 if unknown
}

func (p commitPrice) isNear() bool { return max(p.usual, p.degraded) <= workload.NearRoundTrip }

// String returns the details of a message.
func (p commitPrice) String() string {
	text := fmt.Sprintf("Each fsync waits for a round trip of about %d ms", p.usual.Milliseconds())
	if p.isNear() {
		return text + "."
	}

	if p.degraded > 2*p.usual {
		text += fmt.Sprintf(", or %d ms while the nearest host is down", p.degraded.Milliseconds())
	}
	return text + ".\n  To avoid that wait, set `replication snapshot`. A failover then loses the latest writes."
}

// price returns the price of a new synchronous volume on the best cell that could own it, if that has been measured.
func (g volumeGroup) price(status *api.Status) (best commitPrice, isKnown bool) {
	cells := replicaCells(status)
	factor := min(g.factor(), len(cells))
	if factor < 2 {
		return best, false // the owner acknowledges writes alone
	}

	needed := factor / 2 // followers in a majority
	for _, owner := range g.ownerCells(status) {
		roundTrips := followerRoundTrips(status, owner, cells, factor-1)
		if len(roundTrips) < needed {
			continue
		}

		p := commitPrice{usual: roundTrips[needed-1]}
		if len(roundTrips) > needed {
			p.degraded = roundTrips[needed]
		}
		if !isKnown || p.usual < best.usual {
			best, isKnown = p, true
		}
	}

	return best, isKnown
}

// followerRoundTrips returns the measured round trips to the followers that an owner would choose, shortest first. As in
// meshd, another zone matters more than a short distance.
func followerRoundTrips(status *api.Status, owner *api.CellInfo, cells []*api.CellInfo, count int) (chosen []time.Duration) {
	roundTrip := func(cell *api.CellInfo) time.Duration {
		there, back := status.SyncRoundTrips[owner.ID][cell.ID], status.SyncRoundTrips[cell.ID][owner.ID]
		return time.Duration(min(cmp.Or(there, back), cmp.Or(back, there))) * time.Millisecond
	}

	// A cell without a zone is one of its own.
	zone := func(cell *api.CellInfo) string { return cmp.Or(cell.Labels["zone"], cell.ID) }
	inZone := map[string]int{zone(owner): 1}

	others := slices.DeleteFunc(slices.Clone(cells), func(cell *api.CellInfo) bool { return cell == owner || roundTrip(cell) <= 0 })
	for len(chosen) < count && len(others) > 0 {
		next := slices.MinFunc(others, func(a, b *api.CellInfo) int {
			return cmp.Or(cmp.Compare(inZone[zone(a)], inZone[zone(b)]), cmp.Compare(roundTrip(a), roundTrip(b)))
		})

		chosen = append(chosen, roundTrip(next))
		inZone[zone(next)]++
		others = slices.DeleteFunc(others, func(cell *api.CellInfo) bool { return cell == next })
	}

	slices.Sort(chosen)
	return chosen
}
