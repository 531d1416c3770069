package testenv

import (
	"os"
	"strconv"
	"testing"
)

// SkipPrefix starts the skip message of a test that belongs to a later tier. CI accepts these skips.
const SkipPrefix = "runs in make "

// SkipToFull is the skip message of a test that belongs to the full tier.
const SkipToFull = SkipPrefix + "test-full"

// IsSoak reports whether long repetitions and full fault matrices should run.
func IsSoak() bool { return os.Getenv("COLLOID_TIER") == "soak" }

// IsFull reports whether the full tier or the soak is selected.
func IsFull() bool { return os.Getenv("COLLOID_TIER") == "full" || IsSoak() }

// IsGate reports whether the gate or a tier after it is selected.
func IsGate() bool { return os.Getenv("COLLOID_TIER") == "gate" || IsFull() }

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

// InSample reports whether a case of an exhaustive test should run. If COLLOID_SAMPLE is a number, as in the gate and
// make race, it selects one of every n cases. All other runs include every case.
func InSample(index, n int) bool {
	sample, err := strconv.ParseUint(os.Getenv("COLLOID_SAMPLE"), 10, 31)
	return err != nil || index%n == int(sample)%n
}

// Full skips a test that is slow or needs VMs, routers or third-party servers, unless the full or soak tier is
// selected.
func Full(t testing.TB) {
	t.Helper()
	if !IsFull() {
		t.Skip(SkipToFull)
	}
}

// Gate selects an end-to-end test for the gate and the tiers after it. The gate covers each capability once, so a test of a
// capability that it already has belongs in the full tier.
func Gate(t testing.TB) {
	t.Helper()
	if !IsGate() {
		t.Skip(SkipPrefix + "gate")
	}
}

// GuardsAttribute is the key of the test attribute that Guards sets.
const GuardsAttribute = "guards"

// WaitsAttribute is the key of the attribute with which a test says why it has not begun. The summary prints it at once.
const WaitsAttribute = "waits"

// Promise is something that must hold in every run.
type Promise string

// The promises that tests guard.
const (
	Data     Promise = "data"
	Security Promise = "security"
)

// Guards marks an end-to-end test whose failure may mean lost data or a broken security promise. The gate never runs it
// again, because passing twice does not undo what has happened once.
func Guards(t testing.TB, promise Promise) { t.Attr(GuardsAttribute, string(promise)) }

// Size returns the size at which a test runs: its smallest, or the soak's.
func Size[T any](smallest, soak T) T {
	if IsSoak() {
		return soak
	}
	return smallest
}

// AfterGate is like Full for a package test that the gate leaves out too, because of its duration or the tools that it needs.
func AfterGate(t testing.TB) {
	t.Helper()
	if !IsFull() || os.Getenv("COLLOID_SAMPLE") != "" {
		t.Skip(SkipToFull + ": not in the gate")
	}
}

// Suite skips a benchmark, or a test of third-party software, unless a make target of its own or the soak runs it.
func Suite(t testing.TB, target string) {
	t.Helper()
	if !IsSoak() {
		t.Skip(SkipPrefix + target)
	}
}

// Soak skips a further case of a test, except in the soak. The test's smallest case must run in the full tier.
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
