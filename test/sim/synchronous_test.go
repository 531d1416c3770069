package sim

import (
	"flag"
	"testing"

	"colloid.net/internal/testenv"
)

var synchronousSeeds = flag.Uint64("synchronous-seeds", uint64(testenv.Seeds(3)),
	"number of random scenarios with a synchronous volume")

func TestSynchronousVolumesSurviveRandomFaults(t *testing.T) {
	t.Parallel()
	for i := range *synchronousSeeds {
		seed := (i+1)*synchronousOneIn - 1
		if result := ForSeed(seed).Run(nil); result.Failure != nil || result.Examined["VOLUME"] == 0 {
			t.Errorf("seed %d, after %d checks: %v", seed, result.Examined["VOLUME"], result.Failure)
		}
	}
}
