package decide

import (
	"testing"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/workload"
)

// A full store takes a cell out of placement, but says nothing against what it runs.
func TestFullStoreStopsNothing(t *testing.T) {
	self := &placement.Cell{ID: 1, Offer: placement.Offer{Flags: schema.FlagProcess | schema.FlagDegraded}}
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
