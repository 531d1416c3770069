package schema

import (
	"bytes"
	"testing"

	"colloid.net/meshd/mesh/wire"
)

// FuzzSmallValues checks that accepted values re-encode to the same bytes.
func FuzzSmallValues(f *testing.F) {
	f.Add(AppendLoad(nil, 55))
	f.Add([]byte{1, 101})
	f.Add(AppendRevisions(nil, []uint64{1, 2}))

	f.Fuzz(func(t *testing.T, value []byte) {
		percent, err := ParseLoad(value)
		if err == nil && (percent > 100 || !bytes.Equal(AppendLoad(nil, percent), value)) || err != nil && percent != 0 {
			t.Fatalf("%x became %d, %v", value, percent, err)
		}
		past, err := ParseRevisions(value)
		if err == nil && (len(past) > RevisionsMax || !bytes.Equal(AppendRevisions(nil, past), value)) || err != nil && past != nil {
			t.Fatalf("%x became %v, %v", value, past, err)
		}
	})
}

// FuzzSplitKeys checks that rollout, environment, drain and gateway keys have one canonical form.
func FuzzSplitKeys(f *testing.F) {
	for _, name := range []string{RolloutKey("web", RolloutGood), RolloutKey("web", RevisionField(5)),
		DrainKey(9), "rollout..good"} {
		f.Add(name)
	}

	f.Fuzz(func(t *testing.T, name string) {
		if workload, field, ok := SplitRollout(name); ok && (RolloutKey(workload, field) != name || !ValidWorkloadName(workload)) {
			t.Fatalf("%q taken for %q of %q", name, field, workload)
		}
		if project, ok := SplitUpdates(name); ok && UpdatesKey(project) != name {
			t.Fatalf("%q taken for the updates of %q", name, project)
		}
		if cell, ok := SplitDrain(name); ok && DrainKey(cell) != name {
			t.Fatalf("%q was parsed as the drain key of %v", name, cell)
		}
		if cell, err := wire.ParseCellID(name); err == nil && (cell.String() != name || !cell.Valid()) {
			t.Fatalf("%q taken for %v", name, cell)
		}
	})
}
