package testenv

import (
	"os"
	"testing"
)

// SkipPrefix starts the skip message of a test that belongs to a later tier. CI accepts these skips.
const SkipPrefix = "runs in make "

// IsSoak reports whether long repetitions and full fault matrices should run.
func IsSoak() bool { return os.Getenv("COLLOID_TIER") == "soak" }

// Repetitions returns n in the soak tier, and otherwise a quarter of it, rounded up.
func Repetitions(n int) int {
	if IsSoak() {
		return n
	}
	return (n + 3) / 4
}

// Full skips a test that is slow or needs VMs, routers or third-party servers, unless the full or soak tier is
// selected.
func Full(t testing.TB) {
	t.Helper()
	if os.Getenv("COLLOID_TIER") != "full" && !IsSoak() {
		t.Skip(SkipPrefix + "test-full")
	}
}

// Soak skips a long-running test unless the soak tier is selected.
func Soak(t testing.TB) {
	t.Helper()
	if !IsSoak() {
		t.Skip(SkipPrefix + "soak")
	}
}

// SkipToVM skips a test because this host lacks a kernel feature. The test must belong to a suite of test/vm, where
// the feature exists and a skip is a failure.
func SkipToVM(t testing.TB, missing string) {
	t.Helper()
	t.Skip(SkipPrefix + "vm: needs " + missing)
}
