package e2e

import (
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/launch"
	"colloid.net/test/cluster"
)

// A script may use any cell for its next command, without waiting.
func TestCommandsSeeWhatOtherCellsHaveDone(t *testing.T) {
	testenv.Gate(t)
	// Not parallel: it sets a variable for the daemons.
	t.Setenv(launch.GossipDelayVariable, "1500ms")

	f := startWith(t, cluster.Options{Cells: 3, PolicyLines: "exec *\n"})
	first, second, third := f.Cells[0], f.Cells[1], f.Cells[2]

	f.run(first, 0, "apply", "-f", f.config(1, "env VERSION 1"))
	f.run(second, 0, "ps", "hello")
	f.run(third, 0, "apply", "-f", f.config(1, "env VERSION 1"), "--wait")
	for _, cell := range f.Cells {
		f.run(cell, 0, "exec", "hello", "--", "true")
	}

	// The second cell still has version 1, and must not take it for the desired one.
	f.run(first, 0, "apply", "-f", f.config(1, "env VERSION 2"))
	if out := f.run(second, 0, "apply", "-f", f.config(1, "env VERSION 1"), "--wait"); strings.Contains(out, "unchanged") {
		t.Errorf("going back to version 1 printed %q", out)
	}
	if out := f.run(third, 0, "exec", "hello", "--", "printenv", "VERSION"); strings.TrimSpace(out) != "1" {
		t.Errorf("version %q runs", out)
	}

	f.run(third, 0, "delete", "hello")
	f.fails(first, 1, "hello", "scale", "hello", "2")
}

func TestApplyDuringAHiccupIsNotLost(t *testing.T) {
	testenv.Full(t)
	testenv.Needs(t, testenv.NetworkNamespaces)
	t.Parallel()

	f := start(t, 3)
	first, second := f.Cells[0], f.Cells[1]
	f.run(first, 0, "apply", "-f", f.config(3, "env VERSION 1"), "--wait")

	f.check(f.Partition(second))
	f.run(first, 0, "apply", "-f", f.config(3, "env VERSION 2"))

	healed := make(chan error, 1)
	time.AfterFunc(time.Second, func() { healed <- f.Heal() })
	result, err := second.Run(t.Context(), "apply", "-f", f.config(3, "env VERSION 1"), "--wait")
	f.check(err)
	f.check(<-healed)

	if result.Exit != 0 {
		t.Logf("the command failed, which is also true: %s", result.Errors)
		return
	}
	if desired := f.run(first, 0, "get", "hello"); !strings.Contains(desired, "VERSION 1") {
		t.Errorf("applying version 1 succeeded with %+v, but the cluster has:\n%s", result, desired)
	}
}

// Requests wait for a helper that is starting, whichever cell it belongs to.
func TestCommandsWaitForHelpers(t *testing.T) {
	testenv.Gate(t)
	t.Parallel()

	f := startWith(t, cluster.Options{Cells: 2, PolicyLines: "exec *\n"})
	f.run(f.Cells[0], 0, "apply", "-f", f.config(1, ""), "--wait")
	f.answers(f.Cells[0], 1)
	holders, others := f.holders()
	host, other := holders[0], others[0]

	restartRunnerd := func() {
		if killed, err := host.KillProgram("runnerd"); err != nil || killed == 0 {
			t.Fatalf("killed %d processes: %v", killed, err)
		}
	}

	restartRunnerd()
	f.run(other, 0, "logs", "hello")
	restartRunnerd()
	f.run(other, 0, "exec", "hello", "--", "true")
	restartRunnerd()
	f.run(host, 0, "images", "ls")
}
