package commandtest

import (
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

func TestChangeIsPlannedOnWhatOtherCellsKnow(t *testing.T) {
	d := clitest.New(t)
	d.Hold(clitest.Web2)
	d.OnCatchUp = func() { d.Drop("spread.web") } // another cell has deleted the workload
	d.Run(clitest.Web2, "apply", "-f", "-").Expect(t, 0, "web created\n")
}

func TestOnlyPlainStatusStaysLocal(t *testing.T) {
	for command, want := range map[string]int{"status": 0, "status web": 1, "ps": 1, "scale web 3": 1} {
		d := clitest.New(t)
		d.Hold(clitest.Web2)

		catchUps := 0
		d.OnCatchUp = func() { catchUps++ }
		d.Run("", strings.Fields(command)...)
		if catchUps != want {
			t.Errorf("%s caught up %d times, want %d", command, catchUps, want)
		}
	}
}

func TestCellWithoutPeersAcceptsAChangeWithAWarning(t *testing.T) {
	d := clitest.New(t)
	d.Peers = api.CatchUp{Peers: 2, Living: 2}
	d.Run(clitest.Web2, "apply", "-f", "-").ExpectError(t, exit.OK, "reached no other host")
}

func TestRequestIsRepeatedWhileTheCellSyncs(t *testing.T) {
	d := clitest.New(t)
	d.Refuse[api.CodeSignedWrite] = clitest.Refusal(api.ErrorAgain, "syncing")
	d.Soon(func() { clear(d.Refuse) })
	d.Run(clitest.Web2, "apply", "-f", "-").Expect(t, 0, "web created\n")
}

func TestChangeIsNotPlannedOnTheStateOfASyncingCell(t *testing.T) {
	d := clitest.New(t)
	d.Hold(clitest.Web2)
	d.Status.Cell.State = "booting"
	d.Soon(func() {
		d.Drop("spread.web") // the workload was deleted while the cell was down
		d.Status.Cell.State = "active"
	})
	d.Run(clitest.Web2, "apply", "-f", "-").Expect(t, 0, "web created\n")
}
