package cell_test

import (
	"strings"
	"testing"
	"time"

	"colloid.net/meshd/cell"
	"colloid.net/meshd/clock"
	"colloid.net/test/sim"
)

// An isolated cell lists a critical alarm first, marks unreachable peers, and omits their load.
// Covers: F66.
func TestIsolationAlarmComesFirst(t *testing.T) {
	w := cluster(t, sim.Options{Seed: 1, Cells: 6})
	w.Run(10 * time.Second)
	for range 20 {
		for i := range 6 {
			n := w.Node(i)
			n.Input(func(now clock.Instant) { n.Cell().Load(now, cell.HostLoad{CPU: 5000, Memory: 5000, Disk: 5000}) })
		}
		w.Run(5 * time.Second)
	}

	n := w.Node(5)
	cellsWithLoad := func() (known int) {
		for _, c := range statusOf(t, w, n).Cells {
			if c.CPUPercent != nil {
				known++
			}
		}
		return known
	}
	if s := statusOf(t, w, n); cellsWithLoad() != 6 || s.NeedsHuman || s.Cell.Isolated != "" {
		t.Fatalf("%d cells with load metrics before the partition, %+v", cellsWithLoad(), s.Alarms)
	}

	w.Isolate(n)
	w.Run(16 * time.Second)
	s := statusOf(t, w, n)
	if !strings.HasPrefix(s.Cell.Isolated, "this host is isolated: it has reached only 0 of the 5 other hosts") ||
		len(s.Alarms) == 0 || s.Alarms[0].Text != s.Cell.Isolated || s.Alarms[0].Severity != "critical" || !s.NeedsHuman {
		t.Errorf("%q, %+v", s.Cell.Isolated, s.Alarms)
	}

	for _, c := range s.Cells {
		if c.Unreached == c.Self {
			t.Errorf("cell %s: unreached %v", c.ID, c.Unreached)
		}
	}

	if cellsWithLoad() != 1 {
		t.Errorf("%d cells have load metrics", cellsWithLoad())
	}

	w.Unite()
	w.Run(30 * time.Second)
	if s := statusOf(t, w, n); s.Cell.Isolated != "" || s.NeedsHuman || cellsWithLoad() != 6 {
		t.Errorf("after healing: %q, %d cells with load metrics, %+v", s.Cell.Isolated, cellsWithLoad(), s.Alarms)
	}
}
