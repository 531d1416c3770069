package commandtest

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

func TestConnectLeaveLock(t *testing.T) {
	d := clitest.New(t)
	d.Status.Cell.State = "active"
	d.Run("", "connect", "host:99#KEY", "--merge").Expect(t, 0, "joined cluster 00000000000000cc, 3 members\n")
	d.Run("", "connect", "host").Expect(t, 0, "joined cluster 00000000000000cc, 3 members\n")
	d.Run("", "cluster", "lock").Expect(t, 0, "kkkk\n")
	d.Run("", "cluster", "unlock").Expect(t, 0, "")
	d.Run("", "cells", "leave", "--drain", "90s").Expect(t, 0, "left the cluster\n")

	want := []string{`08 "\x01host:99#KEY"`, `08 "\x00host"`, `0f "{\"action\":\"lock\"}"`,
		`0f "{\"action\":\"unlock\"}"`, `09 "\x00Z"`}
	if !slices.Equal(d.Commands(), want) {
		t.Errorf("requests %q, want %q", d.Commands(), want)
	}

	for _, wrong := range []string{"100h", "-1s", "-1ns"} { // including fractions of a second
		d.Run("", "cells", "leave", "--drain", wrong).ExpectError(t, exit.Usage, "--drain")
	}

	d.Refuse[api.CodeConnect] = clitest.Refusal(api.ErrorUnreachable, "no response from host")
	r := d.Run("", "connect", "host#SECRET")
	if r.ExpectError(t, exit.Failed, "no response"); strings.Contains(r.Errors, "SECRET") {
		t.Errorf("a message contains the join token: %q", r.Errors)
	}
}

func TestForgetRejectsLiveCell(t *testing.T) {
	d := clitest.New(t)
	d.Status = d.SampleStatus()
	d.Run("", "cells", "forget", "two").Expect(t, 0, "00000000000000b2 forgotten\n")
	d.Run("", "cells", "forget", "00000000000000B2").Expect(t, 0, "00000000000000b2 forgotten\n")
	if last := d.Commands()[len(d.Commands())-1]; last != `0a "\x00\x00\x00\x00\x00\x00\x00\xb2"` {
		t.Errorf("request %s", last)
	}

	d.Run("", "cells", "forget", "one").ExpectError(t, exit.Failed, "colloid cells leave")
	d.Run("", "cells", "forget", "0000").ExpectError(t, exit.Usage, "2 hosts")
	d.Run("", "cells", "forget", "nine").ExpectError(t, exit.Failed, "not found")
	d.Run("", "cells", "forget", "").ExpectError(t, exit.Usage, "empty")
}

// All commands treat a departed cell as gone, and forgetting it again succeeds.
func TestGoneCellsAreGoneForEveryCommand(t *testing.T) {
	d := clitest.New(t)
	d.Status = d.SampleStatus()
	d.Status.Cells[1].State = "gone"
	for _, command := range []string{"drain", "uncordon"} {
		d.Run("", "cells", command, "two").ExpectError(t, exit.Failed, "two is gone: it left the cluster or was forgotten")
	}

	d.Run("", "cells", "forget", "two").Expect(t, 0, "00000000000000b2 has already left or been forgotten\n")
	for _, request := range d.Commands() {
		if !strings.HasPrefix(request, "02 ") {
			t.Errorf("request %s", request)
		}
	}

	d.Status.Cells[1].Drained = true
	d.Run("", "cells", "uncordon", "two").Expect(t, 0, "two uncordoned\n")
}

// The warning also appears when the last cells leave at the same time.
func TestTheLastCellWarnsWhenItLeaves(t *testing.T) {
	const warning = "no other cell remains: the configuration of 1 workload will be lost"
	for state, warns := range map[string]bool{"leaving": true, "gone": true, "alive": false, "dead": false} {
		d := clitest.New(t)
		d.Status = d.SampleStatus()
		d.Status.Cells[1].State = api.MemberState(state)
		r := d.Run("", "cells", "leave")
		if r.Exit != 0 || strings.Count(r.Errors, warning) == 1 != warns {
			t.Errorf("%s: exit %d, %q", state, r.Exit, r.Errors)
		}
	}
}

// Covers: F8.
func TestLeaveReportsOrphanedInstances(t *testing.T) {
	d := clitest.New(t)
	d.Status.Cell.State = "active"
	d.Left = []api.LeftInstance{{Key: "spread.q", Slot: 1, PID: 4242}, {Key: "spread.\x1bq"}}
	r := d.Run("", "cells", "leave", "--force")
	r.ExpectError(t, exit.Failed, "2 instances still run here", "q/1, process 4242: stop it with `kill 4242`")
	if r.Output != "" || strings.Contains(r.Errors, "\x1b") {
		t.Errorf("%q %q", r.Output, r.Errors)
	}

	d.Left = nil
	d.Status.Cell.State = "active"
	d.Run("", "cells", "leave", "--force", "--abandon-volumes").Expect(t, 0, "left the cluster\n")
	if want := fmt.Sprintf("09 %q", "\x00\x1e\x03"); !slices.Contains(d.Commands(), want) {
		t.Errorf("no request %s in %q", want, d.Commands())
	}
}

func TestRejectedLeavePrintsNoProgress(t *testing.T) {
	d := clitest.New(t)
	d.Status.Cell.State = "active"
	d.Refuse[api.CodeLeave] = clitest.Refusal(api.ErrorPermission, "uid 5 has read-only access")
	if r := d.Run("", "cells", "leave"); r.Exit != exit.Failed || strings.Count(r.Errors, "\n") != 2 || strings.Contains(r.Errors, "leaving") {
		t.Errorf("exit %d, %q", r.Exit, r.Errors)
	}

	delete(d.Refuse, api.CodeLeave)
	d.Run("", "cells", "leave", "--force", "--drain", "5s").Expect(t, 0, "left the cluster\n")
	if !slices.Contains(d.Commands(), `09 "\x00\x05\x01"`) {
		t.Errorf("requests %q", d.Commands())
	}
}
