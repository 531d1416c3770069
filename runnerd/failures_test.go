package runnerd_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/operator"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/runnerdtest"
)

// awaitRemedy waits for an alarm that has a text and a remedy.
func awaitRemedy(client *runnerdtest.Client, text string) {
	client.Until("an alarm with "+text, func() bool {
		return slices.ContainsFunc(client.Hello.GetAlarms(), func(a *runnerpb.Alarm) bool { return strings.Contains(a.Text, text) && a.Hint != "" })
	})
}

func TestFailedRepairsOfAnInstanceAreAlarms(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	client := runnerdtest.Attach(t, h.open())
	id := client.Start("spread.web", 0, runnerdtest.Spec(h.binary, "tick"))
	client.Await(id, ready)
	awaitText(t, h.instanceFile(id, "state"), `ready "1"`)
	shim := h.shimOf(id)

	// A dangling link takes the place of the instance's directory, in one step.
	obstacle := filepath.Join(h.directory, "obstacle")
	if err := os.Symlink("missing", obstacle); err != nil {
		t.Fatal(err)
	}
	exchange := func() {
		if err := unix.Renameat2(unix.AT_FDCWD, obstacle, unix.AT_FDCWD, h.instanceFile(id, ""), unix.RENAME_EXCHANGE); err != nil {
			t.Fatal(err)
		}
	}

	exchange()
	awaitRemedy(client, "cannot restore the deleted record")
	_ = shim.Signal(unix.SIGKILL)
	awaitRemedy(client, "has lost the shim")

	exchange()
	testenv.Eventually(t, "a new shim", func() bool { now := h.shimOf(id); return now != shim && now.Alive() })
}

func TestStoppingAnInstanceWithACorruptRecordIsAnAlarm(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	s := h.open()
	client := runnerdtest.Attach(t, s)
	id := client.Start("spread.web", 0, runnerdtest.Spec(h.binary, "tick"))
	process := processOf(client.Await(id, ready))
	s.Close()

	if err := os.WriteFile(h.instanceFile(id, "state"), []byte("\x00"), 0o600); err != nil {
		t.Fatal(err)
	}
	awaitRemedy(runnerdtest.Attach(t, h.open()), "has been stopped")
	testenv.Eventually(t, "the end of the process", func() bool { return !process.Alive() })
}

func TestUnreadableCertificatesOfARegistryAreAnAlarm(t *testing.T) {
	testenv.Full(t)
	h := newOperatorHost(t, "")
	if err := os.Remove(filepath.Join(filepath.Dir(h.policy), "ca.pem")); err != nil {
		t.Fatal(err)
	}

	h.refused(operator.OperationResolve, h.registry.Host+"/app:1", "")
	awaitRemedy(runnerdtest.Attach(t, h.supervisor), "cannot read the certificates of the registry")
}
