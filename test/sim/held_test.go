package sim

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
)

// statusOf and explainOf ask a cell as the command line does.
func statusOf(t *testing.T, n *Node) (status api.Status) {
	t.Helper()
	n.Command(cell.Request{Code: api.CodeStatus}, func(r cell.Response) {
		if err := json.Unmarshal(r.Payload, &status); err != nil {
			t.Fatal(err)
		}
	})
	return status
}

func explainOf(t *testing.T, n *Node, key string) (e api.Explanation) {
	t.Helper()
	n.Command(cell.Request{Code: api.CodeExplain, Payload: []byte(key)}, func(r cell.Response) {
		if err := json.Unmarshal(r.Payload, &e); err != nil {
			t.Fatal(err)
		}
	})
	return e
}

// A cell under flap damping still takes replicas that fit nowhere else. Status and explain show the remaining time.
// Covers: F64.
func TestDampedCellIsLastResort(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(3) {
		w := form(t, Options{Seed: seed, Cells: 3})
		run(t, w, 15*time.Second)
		w.Node(0).Set("spread.web", spec(t, 3, "/bin/a"), api.ExpectAny, nil)
		w.Node(0).Set("spread.one", spec(t, 1, "/bin/b"), api.ExpectAny, nil)
		until(t, w, 10*time.Second, "4 replicas", func() bool { return running(w) == 4 })
		dead := w.Node(2)
		dead.PowerOff()
		until(t, w, 30*time.Second, "known dead", func() bool { return w.Node(0).cell.AliveCount() == 2 })
		run(t, w, 20*time.Second)
		dead.Boot()
		until(t, w, 30*time.Second, "back", func() bool { return w.Node(0).cell.AliveCount() == 3 })
		run(t, w, time.Second)
		status := statusOf(t, w.Node(0))

		held := 0
		for _, c := range status.Cells {
			held += c.HeldSeconds
		}

		if held < 1 || held > 10 {
			t.Fatalf("seed %d: held for %d s: %+v", seed, held, status.Cells)
		}

		for _, l := range status.Workloads {
			if l.State == "unsatisfied" {
				t.Errorf("seed %d: %s is unsatisfied while a cell is held: %s", seed, l.Key, l.Reason)
			}
		}

		verdicts := func(key string) string {
			var all strings.Builder
			for _, line := range explainOf(t, w.Node(0), key).Ranking {
				if line.Cell == dead.ID().String() {
					all.WriteString(line.Reason)
				}
			}
			return all.String()
		}
		if v := verdicts("spread.web"); !strings.Contains(v, "placed as last resort: recently recovered, fully eligible in") {
			t.Errorf("seed %d: %q", seed, v)
		}

		if v := verdicts("spread.one"); !strings.HasPrefix(v, "recently recovered, fully eligible in") {
			t.Errorf("seed %d: %q", seed, v)
		}

		until(t, w, time.Minute, "all run", func() bool { return settled(w) && running(w) == 4 })
	}
}
