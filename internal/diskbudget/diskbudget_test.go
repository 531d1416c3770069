package diskbudget

import "testing"

func TestTheFloorsKeepTheirOrderOnEveryDisk(t *testing.T) {
	floors := []Floor{Caches, History, Snapshots, Views, Images, Writes, {}}
	for total := int64(1 << 20); total < 1<<50; total += total / 8 {
		for i, lower := range floors[1:] {
			if floors[i].Of(total) <= lower.Of(total) {
				t.Fatalf("on a disk of %d bytes, %v is not above %v", total, floors[i], lower)
			}
		}
	}
}

func TestAdvertiseIgnoresSmallChangesButNotAFullDisk(t *testing.T) {
	for _, test := range []struct {
		room           int64
		previous, want uint32
	}{{990 << 20, 1000, 1000}, {900 << 20, 1000, 900}, {1, 0, 1}, {0, 1, 0}, {-5 << 20, 1000, 0}} {
		if got := Advertise(test.room, test.previous); got != test.want {
			t.Errorf("%+v: got %d", test, got)
		}
	}
}
