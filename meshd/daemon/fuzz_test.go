package daemon

import (
	"testing"
)

// FuzzLoad checks that parsed load values stay between 0 and 100%.
func FuzzLoad(f *testing.F) {
	f.Add([]byte("cpu  1 2 3 4 5 6 7 8 9 10\ncpu0 1"), []byte("MemTotal: 100 kB\nMemAvailable: 40 kB\n"))
	f.Add([]byte("cpu 18446744073709551615 1 1 1"), []byte("MemTotal: 18446744073709551615\nMemAvailable: 1"))
	f.Add([]byte("cpu 9 x -3"), []byte("MemAvailable: 5 MemTotal: 3"))

	f.Fuzz(func(t *testing.T, stat, meminfo []byte) {
		now := parseCPUTime(stat)
		if share := now.since(cpuTime{}); share < 0 || share > 10_000 {
			t.Fatalf("%q is %d of 10000", stat, share)
		}
		if share := now.since(now); share != 0 {
			t.Fatalf("an empty interval has a load of %d of 10000", share)
		}
		if share := parseMemory(meminfo); share < 0 || share > 10_000 {
			t.Fatalf("%q is %d of 10000", meminfo, share)
		}
	})
}
