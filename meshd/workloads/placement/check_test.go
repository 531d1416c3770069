package placement

import (
	"slices"
	"testing"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

func TestTheShortfallCountsEverythingThatHasToFit(t *testing.T) {
	cell := &Cell{Flags: schema.FlagOCI, Capacity: schema.CellCapacity{MemoryMiB: 1024}}
	cell.Allocated.Memory = 400

	service := Tenant{Spec: &workload.Spec{Runtime: workload.RuntimeOCI}, Needs: &schema.Resources{MemoryMiB: 400}}
	finished := service
	finished.Settled = true

	for want, obstacle := range map[string]Obstacle{
		"":                          Check(cell, Pending{}, service, finished),
		"needs 176 MiB more memory": Check(cell, Pending{}, service, service),
		"needs 76 MiB more memory":  Check(cell, Pending{Memory: 300}, service),
	} {
		if got := obstacle.Describe(cell); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestChooseAndRankAgreeOnTheOrder(t *testing.T) {
	cells := []*Cell{{ID: 7}, {ID: 6}, {ID: 5}, {ID: 4}, {ID: 3}, {ID: 2}, {ID: 1}}
	cells[2].Damped = true
	cells[3].Zone = "a"
	cells[4].Zone = "a"

	request := Request{
		Accepts:    func(c *Cell) bool { return c.ID != 7 },
		Penalty:    func(c *Cell) int { return map[wire.CellID]int{6: 1}[c.ID] },
		Preference: func(c *Cell) int { return map[wire.CellID]int{2: 1}[c.ID] },
	}
	request.Spread.Add(cells[3], 1)

	want := []wire.CellID{1, 2, 3, 4, 5, 6}
	if got := request.Rank(cells); !slices.Equal(got, want) {
		t.Fatalf("got %v, want %v", got, want)
	}

	for _, id := range want {
		best := request.Choose(cells)
		if isBest, _ := request.Chooses(best, cells); best.ID != id || !isBest {
			t.Fatalf("got cell %d (confirmed: %t), want %d", best.ID, isBest, id)
		}
		cells = cells[:len(cells)-1]
	}
}

func TestOnlyAutoPortsOfOneReplicaFitBesideEachOther(t *testing.T) {
	process := func(port workload.Port) (*workload.Spec, schema.Resources) {
		spec := &workload.Spec{Runtime: workload.RuntimeProcess, Ports: []workload.Port{port}}
		return spec, schema.ResourcesOf(spec)
	}
	plain := workload.Port{Host: 8080, Container: 8080}
	auto := workload.Port{Host: 8080, Container: 8080, Auto: true}

	for _, c := range []struct {
		running, next       workload.Port
		isSameReplica, fits bool
	}{
		{auto, auto, true, true},
		{auto, auto, false, false},
		{auto, plain, true, false},
		{auto, plain, false, false},
		{plain, auto, true, false},
		{plain, auto, false, false},
	} {
		_, holds := process(c.running)
		records := []schema.EndpointInstance{{State: schema.EndpointReady, Holds: holds}}
		footprint := FootprintOf(records)
		cell := &Cell{}
		cell.Allocated.Add(&footprint)

		spec, needs := process(c.next)
		tenant := Tenant{Spec: spec, Needs: &needs}
		if c.isSameReplica {
			tenant.Held.Add(&records[0])
		}

		if obstacle := CheckCapacity(cell, Pending{}, tenant); obstacle.Exists() == c.fits {
			t.Errorf("%+v: obstacle %q", c, obstacle.Describe(cell))
		}
	}
}

// After a switch to "replicas all", the instances of several numbers on one cell are one replica.
func TestReservationStillFitsInThePlaceOfAnotherNumber(t *testing.T) {
	needs := schema.Resources{MemoryMiB: 600, Ports: []uint32{443}}
	old := schema.EndpointInstance{Slot: 3, State: schema.EndpointReady, Holds: needs}
	reservation := schema.EndpointInstance{Slot: 1, State: schema.EndpointReserved, Holds: needs, Replaces: true}

	var c Cell
	c.Capacity.MemoryMiB = 1024
	for _, record := range []schema.EndpointInstance{old, reservation} {
		c.Allocated.Add(new(FootprintOf([]schema.EndpointInstance{record})))
	}

	tenant := Tenant{Needs: &needs, InPlace: true}
	tenant.Held.Add(&old)
	tenant.Held.AddOwn(&reservation)
	if obstacle := CheckCapacity(&c, Pending{}, tenant); obstacle.Exists() {
		t.Errorf("the reservation would be released and made again: %v", obstacle.Blocker)
	}
}
