package sim

import (
	"flag"
	"testing"
)

var synchronousSeeds = flag.Uint64("synchronous-seeds", 3, "number of random scenarios with a synchronous volume")

func TestSynchronousVolumesSurviveRandomFaults(t *testing.T) {
	for i := range *synchronousSeeds {
		seed := (i+1)*synchronousOneIn - 1
		if result := ForSeed(seed).Run(nil); result.Failure != nil || result.Examined["VOLUME"] == 0 {
			t.Errorf("seed %d, after %d checks: %v", seed, result.Examined["VOLUME"], result.Failure)
		}
	}
}
