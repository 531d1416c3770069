package testenv

import (
	"testing"
	"time"
)

const (
	// waitTimeout only ends a test that has failed, so it allows for a busy or emulated machine.
	waitTimeout = 2 * time.Minute

	pollIntervalMin = time.Millisecond
	pollIntervalMax = 10 * time.Millisecond
)

// Eventually polls until condition returns true, and ends the test if that takes more than two minutes. The description
// names the awaited event in the failure message.
func Eventually(t testing.TB, description string, condition func() bool) {
	t.Helper()
	deadline := time.Now().Add(waitTimeout)
	interval := pollIntervalMin

	for !condition() {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting: %s", description)
		}

		time.Sleep(interval)
		interval = min(2*interval, pollIntervalMax)
	}
}
