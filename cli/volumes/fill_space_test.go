package volumes

import (
	"testing"
	"time"

	"colloid.net/ipc/api"
)

func TestChangingFilesCostTimeButNoSpace(t *testing.T) {
	var resting, busy Space
	f := &Fill{Storage: Storage{IsSynchronous: true}}
	resting.add(f, treeSize{files: 1, bytes: 4 << 30}, 0)
	busy.add(f, treeSize{files: 1, bytes: 4 << 30, changing: 4 << 30}, 0)
	if busy.Needed != resting.Needed || busy.LastPass < resting.LastPass+time.Second {
		t.Errorf("a resting file needs %+v, and a busy one %+v", resting, busy)
	}
}

func TestAMajorityOfTheReplicasNeedsTheSpace(t *testing.T) {
	for _, c := range []struct {
		replicas int
		freeMiB  []uint32
		want     uint64
	}{
		{3, []uint32{10}, 10},
		{3, []uint32{10, 20}, 10},
		{3, []uint32{10, 30, 20}, 20},
		{3, []uint32{10, 10, 10, 40, 30}, 30},
		{1, []uint32{10, 30, 20}, 30},
	} {
		status := &api.Status{Cells: []api.CellInfo{{VolumeSpaceMiB: new(uint32(99))}}}
		for _, mib := range c.freeMiB {
			status.Cells = append(status.Cells, api.CellInfo{InPlacement: true, VolumeSpaceMiB: &mib})
		}
		if _, free := decidingHost(status, c.replicas); free != c.want<<20 {
			t.Errorf("%d replicas on hosts with %v MiB: got %d MiB, want %d", c.replicas, c.freeMiB, free>>20, c.want)
		}
	}
}
