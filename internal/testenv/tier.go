package testenv

import (
	"os"
	"testing"
)

// SkipPrefix starts the skip message of a test that belongs to a later tier. CI accepts these skips.
const SkipPrefix = "runs in make "

// IsSoak reports whether long repetitions and full fault matrices should run.
func IsSoak() bool { return os.Getenv("COLLOID_TIER") == "soak" }

// IsFull reports whether the full tier or the soak is selected.
func IsFull() bool { return os.Getenv("COLLOID_TIER") == "full" || IsSoak() }

// Seeds returns how many seeds a random test runs: one in the short tier, and otherwise n.
func Seeds(n int) int {
	if IsFull() {
		return n
	}
	return 1
}

// Repetitions returns n in the soak tier, a quarter of it, rounded up, in the full tier, and otherwise 1.
func Repetitions(n int) int {
	if IsSoak() {
		return n
	}
	return Seeds((n + 3) / 4)
}

// Full skips a test that is slow or needs VMs, routers or third-party servers, unless the full or soak tier is
// selected.
func Full(t testing.TB) {
	t.Helper()
	if !IsFull() {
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
