package diskbudget

import "testing"

func TestTheFloorsKeepTheirOrderOnEveryDisk(t *testing.T) {
	floors := []Floor{Caches, History, Snapshots, Volumes, Images, Scratch, {}}
	for total := int64(1 << 20); total < 1<<50; total += total / 8 {
		for i, lower := range floors[1:] {
			if floors[i].Of(total) <= lower.Of(total) {
				t.Fatalf("on a disk of %d bytes, %v is not above %v", total, floors[i], lower)
			}
		}
	}
}
