package exit

import (
	"strings"
	"testing"

	"colloid.net/ipc/launch"
)

// Package launch builds only on Linux, so this package repeats the constant.
func TestMisconfiguredMatchesTheDaemons(t *testing.T) {
	if Misconfigured != launch.ExitMisconfigured {
		t.Errorf("the CLI exits with %d and the daemons with %d", Misconfigured, launch.ExitMisconfigured)
	}
}

func TestTheRemedyEndsTheMessage(t *testing.T) {
	cause := Errorf(Failed, "the disk is full\n  Free some space.")
	err := Wrap("restore shop", Errorf(Conflict, "%w; nothing was changed", cause))

	var printed strings.Builder
	const want = "colloid: restore shop: the disk is full; nothing was changed\n  Free some space.\n"
	if code := Report(&printed, err); code != Conflict || printed.String() != want {
		t.Errorf("got status %d and %q, want %q", code, printed.String(), want)
	}
}
