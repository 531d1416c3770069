package cell_test

import (
	"reflect"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/store/schema"
	"colloid.net/test/sim"
)

// Every cell keeps each revision's outcome for as long as the revision.
// Covers: F74.
func TestRevisionOutcomesAreKept(t *testing.T) {
	w := cluster(t, sim.Options{Seed: 4, Cells: 3})
	expect := api.ExpectAbsent
	set := func(image string) uint64 {
		t.Helper()
		raw := sim.RolloutSpec(1, image, workload.Update{AutoRollback: true, DeadlineSeconds: 8, UnavailableMax: 1})
		expect = digest(t, ask(t, w, w.Node(1), write(api.CodeSet, "spread.web", raw, expect)))
		spec, err := workload.Decode(raw)
		if err != nil {
			t.Fatal(err)
		}
		return spec.Digest()
	}

	good := set("/bin/a")
	w.Run(30 * time.Second)
	bad := set("/bin/hangs")
	w.Run(40 * time.Second)
	quick := set("/bin/b")
	w.Run(2 * time.Second)
	set("/bin/c")
	w.Run(5 * time.Second)

	marks := func(n *sim.Node) []schema.Mark {
		register, _ := n.Cell().Store().Get([]byte(schema.RolloutKey("web", schema.RolloutMarks)))
		raw, _ := register.Live()
		marks, _ := schema.ParseMarks(raw)
		return marks
	}

	want := []schema.Mark{{Digest: bad, Outcome: schema.OutcomeFailed}, {Digest: good, Outcome: schema.OutcomeGood}}
	for _, n := range w.Nodes() {
		if got := marks(n); !reflect.DeepEqual(got, want) {
			t.Errorf("%v, expected %v and nothing of %016x", got, want, quick)
		}
	}

	for i := range schema.RevisionsMax {
		set("/bin/d" + string(rune('0'+i)))
		w.Run(time.Second)
	}

	w.Run(5 * time.Second)
	if got := marks(w.Node(0)); len(got) != 0 {
		t.Errorf("outcomes of pruned revisions remain: %v", got)
	}
}
