package commandtest

import (
	"fmt"
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

// Covers: F134.
func TestDrainSurvivesDaemonRestart(t *testing.T) {
	d := clitest.New(t)
	d.Status.Cells = []api.CellInfo{{ID: clitest.LocalCell, Hostname: "one", State: "alive", Drained: true}}
	d.ReportWeb("ok", func(*api.WorkloadStatus) {})
	d.RestartsInDrain = true
	r := d.Run("", "cells", "drain", "one", "--timeout", "20s")
	r.Expect(t, 0, "one is empty and accepts no new workloads\n")
	if !strings.Contains(r.Errors, "reconnected to the daemon") {
		t.Errorf("%q", r.Errors)
	}

	d.Status.Cells[0].Drained = true
	d.Run("", "cells", "drain", "one", "--abandon-volumes").Expect(t, 0, "one is empty and accepts no new workloads\n")
	want := fmt.Sprintf("28 %q", "\x00\x00\x00\x00\x00\x00\x00\xa1\x02")
	if joined := strings.Join(d.Commands(), "\n"); !strings.Contains(joined, want) {
		t.Errorf("no request %s in\n%s", want, joined)
	}
}

func TestDrainSaysThatItsHostIsDown(t *testing.T) {
	d := clitest.New(t)
	d.Status.Cells = []api.CellInfo{{ID: clitest.LocalCell, Hostname: "one", State: api.MemberDead, Drained: true}}
	if r := d.Run("", "cells", "drain", "one"); r.Exit != 0 || !strings.Contains(r.Errors, "one is down") {
		t.Errorf("exit %d, %q", r.Exit, r.Errors)
	}
}

func TestDrainWaitsAndReports(t *testing.T) {
	clitest.SignedAndUnsigned(t, func(t *testing.T, d *clitest.Cluster) {
		cell := api.CellInfo{ID: clitest.LocalCell, Hostname: "one", State: "alive", Drained: true}
		d.Status.Cells = []api.CellInfo{cell}
		d.Run("", "cells", "drain", "one").Expect(t, 0, "one is empty and accepts no new workloads\n")
		d.Run("", "cells", "uncordon", "one").Expect(t, 0, "one uncordoned\n")
		d.Run("", "cells", "drain", "one", "--detach").Expect(t, 0, "one accepts no new workloads\n")
		d.Run("", "cells", "drain", "two").ExpectError(t, exit.Failed, `host "two" not found`)
		d.ReportWeb("unsatisfied", func(w *api.WorkloadStatus) { w.Reason = "no cell for 1 of 2 replicas" })
		d.Run("", "cells", "drain", "one", "--timeout", "10ms").ExpectError(t, exit.Failed, "not empty after 10ms",
			"no other host can take the workloads", "web (ready, no cell for 1 of 2 replicas)")

		want := fmt.Sprintf("28 %q", "\x00\x00\x00\x00\x00\x00\x00\xa1\x01")
		if joined := strings.Join(d.Commands(), "\n"); !strings.Contains(joined, want) {
			t.Errorf("no request %s in\n%s", want, joined)
		}
		if r := d.Run("", "cells"); !strings.Contains(r.Output, "alive (drained)") {
			t.Errorf("cells: %q", r.Output)
		}

		d.Status.Conflicts = []api.ConflictInfo{{Key: "cell." + clitest.LocalCell + ".drain", Digest: "1",
			Values: []api.EntryValue{{Actor: clitest.LocalCell}}}}
		if r := d.Run("", "status"); !strings.Contains(r.Output, "colloid cells uncordon "+clitest.LocalCell) ||
			strings.Contains(r.Output, "colloid resolve") {
			t.Errorf("status: %q", r.Output)
		}
	})
}
