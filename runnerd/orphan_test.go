package runnerd_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/runnerd/runnerdtest"
)

func copyTree(t *testing.T, from, to string) {
	t.Helper()
	if out, err := exec.Command("cp", "-a", from, to).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

// heardAlarm reports whether runnerd has raised an alarm containing text.
func heardAlarm(c *runnerdtest.Client, text string) bool {
	for _, said := range c.Hello.GetAlarms() {
		if said.Critical && strings.Contains(said.Text, text) {
			return true
		}
	}
	return false
}

// Unknown instances are stopped before anything starts, so a slot never runs twice.
// Covers: F134.
func TestAnEmptyStateDirectoryLeavesNoOrphan(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	d := h.daemon(0)
	d.Run(t)
	client := d.Connect()
	spec := runnerdtest.Spec(h.binary, "tick")
	id := client.Start("spread.web", 0, spec)
	old := processOf(client.Await(id, ready))
	d.Kill()
	if err := os.Rename(h.directory, h.directory+".away"); err != nil {
		t.Fatal(err)
	}

	d.Run(t)
	client = d.Connect()
	client.Start("spread.web", 0, spec)
	fresh := processOf(client.Await(id, ready))
	if old.Alive() || fresh == old || len(h.processes()) != 1 {
		t.Fatalf("old %v alive %v, fresh %v, %d processes", old, old.Alive(), fresh, len(h.processes()))
	}

	client.Until("the alarm", func() bool { return heardAlarm(client, id.String()) && heardAlarm(client, "stopped") })
}

// The backup records an earlier run of the same instance.
// Covers: F134.
func TestRestoredStateDirectoryAdoptsInstance(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	d := h.daemon(0)
	d.Run(t)
	client := d.Connect()
	id := client.Start("spread.web", 0, runnerdtest.Spec(h.binary, "tick"))
	first := processOf(client.Await(id, ready))
	awaitText(t, h.instanceFile(id, "state"), `ready "1"`)
	copyTree(t, h.directory, h.directory+".backup")
	_ = first.Signal(unix.SIGKILL)
	client.Until("a second run", func() bool {
		i := client.Locked(id)
		return i.GetState() == ready && i.Restarts == 1
	})

	second := processOf(client.Instance(id))
	d.Kill()
	if err := errors.Join(os.RemoveAll(h.directory), os.Rename(h.directory+".backup", h.directory)); err != nil {
		t.Fatal(err)
	}

	d.Run(t)
	client = d.Connect()
	adopted := processOf(client.Await(id, ready))
	if adopted != second || len(h.processes()) != 1 {
		t.Fatalf("ran %v, adopted %v, %d processes", second, adopted, len(h.processes()))
	}

	client.Until("the alarm", func() bool { return heardAlarm(client, id.String()) && heardAlarm(client, "adopted") })
	client.Stop(id, 0)
	client.AwaitGone(id)
	testenv.Eventually(t, "end", func() bool { return !second.Alive() && len(h.processes()) == 0 })
}

// The records are deleted under a running runnerd: they are written again, and the next runnerd adopts.
// Covers: F134.
func TestDeletedRecordsAreWrittenAgain(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	d := h.daemon(0)
	d.Run(t)
	client := d.Connect()
	id := client.Start("spread.web", 0, runnerdtest.Spec(h.binary, "tick"))

	p := processOf(client.Await(id, ready))
	awaitText(t, h.instanceFile(id, "state"), `ready "1"`)
	if err := os.RemoveAll(filepath.Join(h.directory, "instances")); err != nil {
		t.Log(err) // the shim may be writing its log concurrently
	}

	client.Until("the alarm", func() bool { return heardAlarm(client, "restored") })
	time.Sleep(50 * time.Millisecond)
	d.Kill()
	d.Run(t)

	client = d.Connect()
	if again := processOf(client.Await(id, ready)); again != p || !p.Alive() || len(h.processes()) != 1 {
		t.Fatalf("%v became %v, %d processes", p, again, len(h.processes()))
	}
}
