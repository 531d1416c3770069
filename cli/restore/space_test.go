package restore

import (
	"fmt"
	"testing"

	"colloid.net/ipc/api"
)

func TestACopyMustLeaveSpaceForTheOriginal(t *testing.T) {
	for name, test := range map[string]struct {
		replication   string
		freeMiB       []uint32
		isShort, fits bool
	}{
		"ample space":       {"", []uint32{9000, 9000, 9000}, false, true},
		"it barely fits":    {"", []uint32{2160, 2160, 2160}, true, false},
		"one host is short": {"", []uint32{9000, 9000, 500}, true, false},
		"a spare is short":  {"", []uint32{9000, 9000, 9000, 500}, true, true},

		"a synchronous volume needs no second copy": {api.ReplicationSync, []uint32{1500, 1500, 1500}, false, true},
		"a synchronous volume barely fits":          {api.ReplicationSync, []uint32{1140, 1140, 1140}, true, false},
	} {
		status := &api.Status{Volumes: []api.VolumeStatus{{Name: "shop-db-0", Factor: 3, Replication: test.replication}}}
		for i, mib := range test.freeMiB {
			status.Cells = append(status.Cells, api.CellInfo{ID: fmt.Sprintf("%016x", i), InPlacement: true, VolumeSpaceMiB: &mib})
		}

		problem, fits := findShortage(status, map[string]uint64{"shop-db-0": 1 << 30})
		if (problem != "") != test.isShort || fits != test.fits {
			t.Errorf("%s: got %q and %t", name, problem, fits)
		}
	}
}
