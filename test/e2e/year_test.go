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
	packages := filepath.Join(needHosts(t), "v1")
	binaries, err := programs()
	if err != nil {
		t.Fatal(err)
	}

	scenario, err := chaos.Year(chaos.YearOptions{
		Kinds:    []string{"release", "rollback", "power-cut"},
		Packages: packages,
		Interval: 200 * time.Millisecond,
		Output:   t.Output(),
	})
	if err != nil {
		t.Fatal(err)
	}

	// With this seed, the database's host loses power for long enough to cause a failover.
	result := scenario.Run(t.Context(), chaos.Options{Binaries: binaries, Timeout: 5 * time.Minute, Seed: 27, Log: t.Logf})
	switch result.Verdict {
	case chaos.Skip:
		t.Skip(result.Reason)
	case chaos.Fail:
		t.Errorf("%+v", result)
	}
}
