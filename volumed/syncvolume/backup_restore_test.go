package syncvolume

import (
	"testing"

	"colloid.net/ipc/volumepb"
)

func TestAPreviewGetsNoBlocks(t *testing.T) {
	if restoresBlocks(&volumepb.Request{DiskSize: 1 << 30, Project: "preview"}) {
		t.Error("a copy of a project gets the free blocks of the original")
	}
}
