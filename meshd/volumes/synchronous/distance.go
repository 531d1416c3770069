package synchronous

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"math/bits"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/mesh/wire"
)

// A commit waits for the owner's nearest follower, so the choice of the owner decides its cost. Each cell publishes its
// shortest round trips, and all cells rank the owners by the published values alone, so that they agree.

const (
	// roundTripsMax keeps a cell's list of round trips within the size of a value.
	roundTripsMax = 22
	// unmeasured stands for a round trip that no cell has published. It ranks behind all others.
	unmeasured = time.Hour
)

// allowing returns the cells that accept new replicas, alive or not, in ascending order.
func (c *Driver) allowing() []wire.CellID {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(c.hosts)), func(cell wire.CellID) bool { return !c.allows(cell) })
}

func durationOf(r *blockpb.RoundTrip) time.Duration {
	return time.Duration(r.Milliseconds) * time.Millisecond
}

// measure returns the value of blockpb.Host.RoundTrips for this cell. A cell that has not answered since meshd started
// keeps its value, so that cells that are temporarily down still count.
func (c *Driver) measure() (list []*blockpb.RoundTrip) {
	if c.blockd.Refusal != "" && !c.blockd.AtLimit {
		return nil
	}

	for cell := range c.hosts {
		if cell == c.self || c.departed(cell) {
			continue
		}

		// Noise must not cause a write.
		roundTrip := c.published(c.self, cell)
		tolerance := time.Millisecond + roundTrip/20
		if measured := c.member(cell).RoundTrip; measured > 0 && (measured-roundTrip).Abs() > tolerance {
			roundTrip = max(time.Millisecond, measured.Round(time.Millisecond))
		}
		if roundTrip < unmeasured {
			list = append(list, &blockpb.RoundTrip{Cell: uint64(cell), Milliseconds: uint32(roundTrip.Milliseconds())})
		}

		// No event reports a new measurement, and the first ones are often too long.
		if roundTrip > workload.NearRoundTrip && len(c.hosts) <= roundTripsMax {
			c.tickAfter(stepInterval)
		}
	}

	slices.SortFunc(list, func(a, b *blockpb.RoundTrip) int {
		return cmp.Or(cmp.Compare(a.Milliseconds, b.Milliseconds), cmp.Compare(a.Cell, b.Cell))
	})
	return list[:min(len(list), roundTripsMax)]
}

// published returns the round trip that one cell has published for another.
func (c *Driver) published(from, to wire.CellID) time.Duration {
	for _, r := range c.hosts[from].GetRoundTrips() {
		if wire.CellID(r.Cell) == to {
			return min(durationOf(r), unmeasured)
		}
	}
	return unmeasured
}

// roundTrip returns the shorter of the round trips that two cells have published for each other.
func (c *Driver) roundTrip(a, b wire.CellID) time.Duration {
	if known := min(c.published(a, b), c.published(b, a)); known < unmeasured {
		return known
	}

	// In a large cluster, most pairs are on neither list. They are at least as far apart as the end of a full list.
	if list := c.hosts[a].GetRoundTrips(); len(list) >= roundTripsMax && c.hosts[b] != nil {
		return min(durationOf(list[len(list)-1]), unmeasured)
	}
	return unmeasured
}

// affectsDistances reports whether the change of a cell's record can change the rank of any owner.
func affectsDistances(old, current *blockpb.Host) bool {
	isSame := func(a, b *blockpb.RoundTrip) bool { return proto.Equal(a, b) }
	return old.GetPort() != current.GetPort() || old.GetRefusal() != current.GetRefusal() ||
		!slices.EqualFunc(old.GetRoundTrips(), current.GetRoundTrips(), isSame)
}

// distanceClass is 0 for cells that are near, and grows by one whenever the round trip doubles. Cells of one class are
// equally good, so owners still spread over them.
func distanceClass(roundTrip time.Duration) int {
	return bits.Len64(uint64(max(0, roundTrip-1) / workload.NearRoundTrip))
}

// commitTimeAmongAll returns the round trip for which a commit would wait on an owner with the nearest followers that
// it could get. factor is the number of replicas.
func (c *Driver) commitTimeAmongAll(owner wire.CellID, factor int) time.Duration {
	needed := factor / 2
	for _, r := range c.hosts[owner].GetRoundTrips() {
		if follower := wire.CellID(r.Cell); c.allows(follower) {
			needed--
			if needed == 0 {
				return c.roundTrip(owner, follower)
			}
		}
	}
	return unmeasured
}

// distances ranks the possible owners of one group.
type distances struct {
	*group
	seenMeasurements uint64 // see hasChanged
	seenVoters       []wire.CellID
}

// settledVoters returns the cells that vote, or nil while the volume is still getting its followers.
func (d *distances) settledVoters() (cells []wire.CellID) {
	members := d.members()
	if owner, _ := d.owner(); owner == 0 || d.quorum().size() < d.plannedVoters() {
		return nil
	}

	for _, m := range members {
		if m.Voter {
			cells = append(cells, wire.CellID(m.Cell))
		}
	}
	return cells
}

// plannedVoters returns the number of voters from which on the volume no longer looks for its first followers.
func (d *distances) plannedVoters() int {
	if d.demand == nil {
		return 2
	}
	return max(2, min(d.demand.Factor, 3))
}

// commitTime returns the round trip for which a commit would wait if a cell owned the volume. Followers that are down
// count: they will return, and an owner stays where it is.
func (d *distances) commitTime(owner wire.CellID) time.Duration {
	voters := d.settledVoters()
	if voters == nil {
		if d.demand == nil || d.demand.Factor < 2 {
			return 0 // the owner acknowledges writes alone
		}
		return d.commitTimeAmongAll(owner, d.demand.Factor)
	}

	var roundTrips []time.Duration
	for _, follower := range voters {
		if follower != owner {
			roundTrips = append(roundTrips, d.roundTrip(owner, follower))
		}
	}
	if len(roundTrips) < len(voters)/2 {
		return unmeasured // the members share cells
	}

	slices.Sort(roundTrips)
	return roundTrips[len(voters)/2-1]
}

// Distance implements volumes.Volume.
func (g *group) Distance(owner wire.CellID) int { return distanceClass(g.distances.commitTime(owner)) }

// hasChanged reports whether the results of commitTime may have changed since its last call.
func (d *distances) hasChanged() bool {
	voters := d.settledVoters()
	isSame := d.seenMeasurements == d.measurements && slices.Equal(d.seenVoters, voters)

	d.seenMeasurements = d.measurements
	d.seenVoters = voters
	return !isSame
}

// campaignTurn returns how long a replica lets a better one try to win. An election takes two round trips.
func (d *distances) campaignTurn() time.Duration {
	var longest time.Duration
	for _, m := range d.local.Members {
		longest = max(longest, d.member(wire.CellID(m.Cell)).RoundTrip)
	}
	return stagger + min(2*longest, 2*stagger)
}

// reportDistantOwner warns if commits would be more than twice as fast on the cell that is next in line.
func (r reporter) reportDistantOwner() {
	owner, _ := r.owner()
	present := r.distances.commitTime(owner)
	staysAnyway := r.waitsForOwner() || r.HasDirectory(owner)
	if present <= workload.NearRoundTrip || present == unmeasured || staysAnyway {
		return
	}

	best := r.firstUsable(r.candidates())
	if possible := r.distances.commitTime(best); best != 0 && present > 2*possible {
		text := fmt.Sprintf("each commit waits for a round trip of %d ms on %v, but would wait for only %d ms on %v",
			present.Milliseconds(), owner, possible.Milliseconds(), best)
		r.raise(api.AlarmVolumeDistantOwner.Warning(text,
			"Run `colloid cluster rebalance`, which restarts the workload nearer to the other replicas.").ForCell(owner))
	}
}

// describeDistances adds the cells that accept replicas, and their round trips, to status.
func (c *Driver) describeDistances(s *api.Status) {
	s.SyncRoundTrips = map[string]map[string]int{}
	for _, cell := range c.allowing() {
		milliseconds := map[string]int{}
		for _, r := range c.hosts[cell].RoundTrips {
			milliseconds[wire.CellID(r.Cell).String()] = int(min(r.Milliseconds, math.MaxInt32))
		}

		s.SyncCells = append(s.SyncCells, cell.String())
		s.SyncRoundTrips[cell.String()] = milliseconds
	}
}

// describeRefusals adds the reasons of the cells that have a key, but accept no replica.
func (c *Driver) describeRefusals(s *api.Status) {
	s.SyncRefusals = map[string]string{}
	for cell, host := range c.hosts {
		if host.Refusal != "" && !c.departed(cell) {
			s.SyncRefusals[cell.String()] = host.Refusal
		}
	}
}
