package exit

import (
	"testing"

	"colloid.net/ipc/launch"
)

// Package launch builds only on Linux, so this package repeats the constant.
func TestMisconfiguredMatchesTheDaemons(t *testing.T) {
	if Misconfigured != launch.ExitMisconfigured {
		t.Errorf("the CLI exits with %d and the daemons with %d", Misconfigured, launch.ExitMisconfigured)
	}
}
