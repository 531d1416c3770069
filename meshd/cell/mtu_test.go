package cell_test

import (
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/clock"
	"colloid.net/test/sim"
)

// One cell's MTU problem appears in every cell's status and clears with its cause.
// Covers: F30.
func TestMTUAlarmIsShownOnEveryCell(t *testing.T) {
	w := cluster(t, sim.Options{Seed: 1, Cells: 3})
	w.Run(15 * time.Second)
	n := w.Node(1)

	shown := func() (count int) {
		for _, m := range w.Nodes() {
			m.Command(cell.Request{Code: api.CodeStatus}, func(r cell.Response) {
				if strings.Contains(string(r.Payload), "MTU") {
					count++
				}
			})
		}
		return count
	}

	n.Input(func(now clock.Instant) { n.Cell().LinkMTUTooSmall(now, "eth0", 1100, 1228) })
	w.Run(5 * time.Second)
	if shown() != 3 {
		t.Errorf("the link MTU alarm is shown by %d of 3 cells", shown())
	}

	n.Input(func(now clock.Instant) { n.Cell().LinkMTUTooSmall(now, "", 0, 0) })
	w.Run(5 * time.Second)
	if shown() != 0 {
		t.Errorf("%d cells still show the alarm after the MTU was raised", shown())
	}

	n.Input(func(now clock.Instant) { n.Cell().PathMTUTooSmall(now, w.Node(0).Address) })
	w.Run(5 * time.Second)
	if shown() != 3 {
		t.Errorf("the path MTU alarm is shown by %d of 3 cells", shown())
	}

	w.Run(62 * time.Minute)
	if shown() != 0 {
		t.Errorf("%d cells still show the alarm an hour later", shown())
	}
}
