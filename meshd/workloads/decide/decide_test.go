package decide

import (
	"slices"
	"testing"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
)

// A full store takes a cell out of placement, but says nothing against what it runs.
func TestFullStoreStopsNothing(t *testing.T) {
	self := &placement.Cell{ID: 1, Flags: schema.FlagProcess | schema.FlagDegraded}
	cluster := &Cluster{Self: 1, Authoritative: true, MayStart: true, Cell: func(wire.CellID) *placement.Cell { return self }}
	for _, everyCell := range []bool{false, true} {
		spec := &workload.Spec{Runtime: workload.RuntimeProcess, Replicas: 1, EveryCell: everyCell}
		record := schema.EndpointInstance{Digest: 1, State: schema.EndpointReady, Current: true, Proven: true}
		plan := Decide(cluster, &Workload{
			Policy: spec, Replicas: 1, Desired: &Revision{Digest: 1, Spec: spec}, Instances: []Instance{{EndpointInstance: record, Cell: 1}},
		})
		if len(plan.Steps) > 0 {
			t.Errorf("replicas all is %t: %+v", everyCell, plan.Steps)
		}
	}
}

// Cell 1 still serves with an earlier revision, while the current one keeps failing on cell 2. Cell 1 is preferred for
// the next attempt only if it is a better place than cell 2. Otherwise it would release its reservation at once, and
// make it again without end.
func TestFailingInstanceMovesOnlyToABetterCell(t *testing.T) {
	spec := &workload.Spec{Runtime: workload.RuntimeProcess, Replicas: 1}
	var live []*placement.Cell
	for c := range 3 {
		offer := placement.Offer{Flags: schema.FlagProcess, Presence: placement.Up, Trusted: true}
		live = append(live, &placement.Cell{ID: idOf(c), Offer: offer})
	}

	earlier := schema.EndpointInstance{Digest: 1, Generation: 1, State: schema.EndpointReady, Current: true, Proven: true}
	current := schema.EndpointInstance{Digest: 2, Generation: 2, State: schema.EndpointBackoff, Current: true}
	for _, test := range []struct {
		failed, want []wire.CellID
	}{
		{failed: []wire.CellID{1, 2}, want: []wire.CellID{1}},
		{failed: []wire.CellID{2, 1}, want: []wire.CellID{3}},
		{failed: []wire.CellID{2, 3, 1}, want: nil},
	} {
		w := &Workload{
			Policy: spec, Replicas: 1,
			Desired:   &Revision{Digest: 2, Spec: spec, Failed: test.failed},
			Revisions: []*Revision{{Digest: 1, Spec: spec}},
			Instances: []Instance{{EndpointInstance: earlier, Cell: 1}, {EndpointInstance: current, Cell: 2}},
		}

		var reserving []wire.CellID
		for _, self := range live {
			cluster := &Cluster{
				Self: self.ID, Live: live, Authoritative: true, MayStart: true,
				Cell: func(id wire.CellID) *placement.Cell { return live[id-1] },
			}
			if slices.ContainsFunc(Decide(cluster, w).Steps, func(s Step) bool { return s.Action == Reserve }) {
				reserving = append(reserving, self.ID)
			}
		}

		if !slices.Equal(reserving, test.want) {
			t.Errorf("after failures on the cells %d, the cells %d reserve, want %d", test.failed, reserving, test.want)
		}
	}
}

// Cell 2 has restored revision 1 in a partition, and may be about to stop it and forget it in favour of cell 1.
func TestPredecessorIsRememberedDuringAProbation(t *testing.T) {
	spec := &workload.Spec{Runtime: workload.RuntimeProcess, Replicas: 1}
	offer := placement.Offer{Flags: schema.FlagProcess, Presence: placement.Up, Trusted: true}
	live := []*placement.Cell{{ID: 1, Offer: offer}, {ID: 2, Offer: offer}}
	cluster := &Cluster{
		Self: 1, Live: live, Authoritative: true, MayStart: true,
		Cell: func(id wire.CellID) *placement.Cell { return live[id-1] },
	}

	stopped := schema.EndpointInstance{Digest: 1, Generation: 1, State: schema.EndpointStopped, Current: true, Proven: true}
	restored := stopped
	restored.State = schema.EndpointRequested
	successor := schema.EndpointInstance{Digest: 2, Generation: 2, State: schema.EndpointReady, Tentative: true, Replaces: true}

	plan := Decide(cluster, &Workload{
		Policy: spec, Replicas: 1, Desired: &Revision{Digest: 2, Spec: spec}, Revisions: []*Revision{{Digest: 1, Spec: spec}},
		Instances: []Instance{{EndpointInstance: stopped, Cell: 1}, {EndpointInstance: successor, Cell: 1}, {EndpointInstance: restored, Cell: 2}},
	})
	if len(plan.Steps) > 0 {
		t.Errorf("want no step, got %+v", plan.Steps)
	}
}

// Cell 2 has returned with the record of a revision whose spec is lost, from an earlier workload of the same name.
func TestStaleRecordDoesNotSkipTheProbation(t *testing.T) {
	spec := &workload.Spec{Runtime: workload.RuntimeProcess, Replicas: 1}
	offer := placement.Offer{Flags: schema.FlagProcess, Presence: placement.Up, Trusted: true}
	live := []*placement.Cell{{ID: 1, Offer: offer}, {ID: 2, Offer: offer}}

	serving := schema.EndpointInstance{Digest: 1, Generation: 1, State: schema.EndpointReady, Current: true, Proven: true, Passed: true}
	stale := schema.EndpointInstance{Digest: 9, Generation: 5, State: schema.EndpointStopped, Current: true, Proven: true, Passed: true}
	w := &Workload{
		Policy: spec, Replicas: 1, Desired: &Revision{Digest: 2, Spec: spec}, Revisions: []*Revision{{Digest: 1, Spec: spec}},
		Instances: []Instance{{EndpointInstance: serving, Cell: 1}, {EndpointInstance: stale, Cell: 2}},
	}

	var steps []Step
	for _, self := range live {
		cluster := &Cluster{
			Self: self.ID, Live: live, Authoritative: true, MayStart: true,
			Cell: func(id wire.CellID) *placement.Cell { return live[id-1] },
		}
		steps = append(steps, Decide(cluster, w).Steps...)
	}

	if len(steps) != 1 || steps[0].Action != Reserve || !steps[0].Record.Tentative {
		t.Errorf("want only the reservation of a successor on probation, got %+v", steps)
	}
}

// Cell 1 has stopped its instance as a duplicate of an older one on cell 2, which has just returned. Cell 2 may have lost that
// instance in a reboot, and forgotten its record in favour of cell 1.
func TestRevisionIsNotLeftToACellThatHasJustReturned(t *testing.T) {
	spec := &workload.Spec{Runtime: workload.RuntimeProcess, Replicas: 1}
	older := schema.EndpointInstance{Digest: 1, Generation: 1, State: schema.EndpointReady, Current: true, Proven: true, Since: 1}
	stopped := older
	stopped.State, stopped.Since = schema.EndpointStopped, 2

	for _, hasJustReturned := range []bool{true, false} {
		offer := placement.Offer{Flags: schema.FlagProcess, Presence: placement.Up, Trusted: true}
		live := []*placement.Cell{{ID: 1, Offer: offer}, {ID: 2, Offer: offer}}
		live[1].Damped = hasJustReturned
		cluster := &Cluster{
			Self: 1, Live: live, Authoritative: true, MayStart: true,
			Cell: func(id wire.CellID) *placement.Cell { return live[id-1] },
		}

		plan := Decide(cluster, &Workload{
			Policy: spec, Replicas: 1, Desired: &Revision{Digest: 1, Spec: spec},
			Instances: []Instance{{EndpointInstance: stopped, Cell: 1}, {EndpointInstance: older, Cell: 2}},
		})
		forgets := slices.ContainsFunc(plan.Steps, func(s Step) bool { return s.Action == Forget })
		if forgets == hasJustReturned {
			t.Errorf("cell 2 has just returned is %t, and the steps are %+v", hasJustReturned, plan.Steps)
		}
	}
}
