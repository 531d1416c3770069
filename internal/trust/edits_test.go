package trust_test

import (
	"crypto/sha256"
	"slices"
	"testing"

	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/internal/workload"
)

func TestEditsPushNoReleaseOutOfTheHistory(t *testing.T) {
	const key = "spread.web"
	store := &trust.Store{Root: trusttest.Key("root")}
	add := func(statements ...*trust.Statement) {
		for _, s := range statements {
			if _, err := store.Add(s); err != nil {
				t.Fatal(err)
			}
		}
	}

	var last trust.Digest
	sign := func(spec *workload.Spec) trust.Digest {
		value, err := workload.Encode(spec)
		if err != nil {
			t.Fatal(err)
		}
		add(trusttest.Sign(store, "admin", key, value, func(s *trust.Statement) { s.Rollback = last }))
		last = sha256.Sum256(value)
		return last
	}

	add(trusttest.Roster("root", 7, 1)...)
	spec := &workload.Spec{Runtime: workload.RuntimeOCI, Image: "a", EnvironmentDigest: [32]byte{1}}
	release := sign(spec)
	for n := range byte(100) {
		sign(spec.Edited([32]byte{2, n}, true))
	}

	if history := store.History[key]; !slices.Equal(history, []trust.Digest{last, release}) {
		t.Errorf("the history has %d revisions, want the last edit and the release", len(history))
	}
}
