package e2e

import (
	"testing"

	"colloid.net/e2e/chaos"
	"colloid.net/internal/testtier"
)

// TestChaos runs the scenarios that are short and tolerate a busy machine. `make chaos` runs all of them.
// Covers: F66, F134, F157.
func TestChaos(t *testing.T) {
	if testing.Short() {
		t.Skip("starts real cells: not with -short")
	}
	needRoot(t, "creates network namespaces")
	t.Parallel()
	binaries, err := programs()
	if err != nil {
		t.Fatal(err)
	}
	for name, full := range map[string]bool{
		"daemon-restart": false, "full-disk": false, "update-during-partition": false,
		"journal-corruption": true, "partition": true, "control-plane-outage": true,
	} {
		t.Run(name, func(t *testing.T) {
			if full {
				testtier.Full(t)
			}
			t.Parallel()
			scenarios, err := chaos.Select(name)
			if err != nil {
				t.Fatal(err)
			}
			result := scenarios[0].Run(t.Context(), chaos.Options{Binaries: binaries, Timeout: 2 * waitTimeout, Log: t.Logf})
			if result.Verdict != chaos.Pass {
				t.Errorf("%+v", result)
			}
		})
	}
}
