package workloads

import (
	"testing"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Whatever a rollout key held, deleting it leaves nothing behind in the view.
func FuzzRolloutRecords(f *testing.F) {
	f.Add([]byte("7 00000000000000ab"))
	f.Add(schema.AppendAssignments(nil, []schema.Assignment{{To: 1}}))
	f.Add(schema.AppendCellEndpoint(nil, schema.CellEndpoint{Instances: []schema.EndpointInstance{{}}}))

	f.Fuzz(func(t *testing.T, value []byte) {
		v := &rolloutView{
			revisions: map[string]revision{}, fetched: map[wire.CellID][]schema.Assignment{},
			done: map[uint64]*schema.CellEndpoint{},
		}

		for _, field := range []string{"verdict", "good", "run", "moves", "fetched-1", "done-1", "live-1"} {
			v.set(field, value, [][]byte{value})
			v.set(field, nil, nil)
		}

		if len(v.rolloutFailures)+len(v.good)+len(v.revisions)+len(v.fetched[1])+len(v.done)+len(v.moves) > 0 || v.runs.Latest != 0 {
			t.Fatalf("%+v", v)
		}
	})
}
