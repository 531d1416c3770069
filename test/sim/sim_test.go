package sim

import (
	"fmt"
	"os"
	"testing"
)

// Each seed generates a different cluster with random faults and operator commands. If one fails, run
//
//	go test ./test/sim -run Sim -seed N
//
// to see the same run again with its timeline; add -trace to see it while it happens.
// Covers: SAFE-4, CONV-2, EXEC-2.
func TestSimRandomFaults(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(testSeeds()) {
		s := Small(seed)
		var lines []string
		result := s.Run(func(line string) { lines = append(lines, line) })
		if *traceFlag {
			for _, line := range lines {
				t.Log(line)
			}
		}

		if result.Failure == nil {
			continue
		}

		if *seedFlag != 0 && !*traceFlag {
			for _, line := range lines {
				t.Log(line)
			}
		}
		t.Fatalf("%v\n  %v", result.Failure, result)
	}
}

// testSeeds returns the number of random scenarios that go test runs. `make sim` runs many more.
func testSeeds() int {
	if text := os.Getenv("COLLOID_SIM_SEEDS"); text != "" {
		n := 0
		if _, err := fmt.Sscan(text, &n); err == nil {
			return n
		}
	}
	return 22
}
