package e2e

import (
	"path/filepath"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/test/chaos"
)

// TestYear plays a few events of `make year`.
func TestYear(t *testing.T) {
	testenv.Full(t)
	t.Parallel()

	// With this seed, the database's host loses power for long enough to cause a failover.
	playYear(t, 27, "release", "rollback", "power-cut")
}

func TestBadMigrationOfRealDatabasesIsUndone(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	playYear(t, 1, "bad-migration")
}

func TestTeamRestoresAndCopies(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	playYear(t, 1, "interrupted-restore", "restore-to-time", "preview")
}

// With this seed, one chain is complete and the other lacks a piece.
func TestLostClusterIsRebuiltFromDifferences(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	playYear(t, 1, "lost-cluster", "lost-cluster")
}

func playYear(t *testing.T, seed uint64, kinds ...string) {
	packages := filepath.Join(needHosts(t), "v1")
	binaries, err := programs()
	if err != nil {
		t.Fatal(err)
	}

	testenv.Admit(t, testenv.Heavy)
	scenario, err := chaos.Year(chaos.YearOptions{
		Kinds:    kinds,
		Packages: packages,
		Interval: 200 * time.Millisecond,
		Output:   t.Output(),
	})
	if err != nil {
		t.Fatal(err)
	}

	result := scenario.Run(t.Context(), chaos.Options{Binaries: binaries, Timeout: 5 * time.Minute, Seed: seed, Log: t.Logf})
	switch result.Verdict {
	case chaos.Skip:
		t.Skip(result.Reason)
	case chaos.Fail:
		t.Errorf("%+v", result)
	}
}
