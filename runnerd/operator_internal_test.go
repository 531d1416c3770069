package runnerd

import (
	"testing"

	"colloid.net/internal/workload"
	"colloid.net/runnerd/image"
)

// Prune must keep the image of an instance in backoff, which has no mounted root.
// Covers: F84.
func TestAnImageIsUsedBetweenTwoStartsToo(t *testing.T) {
	digest := image.Digest{1}
	one := func(runtime workload.Runtime, digest [32]byte, p phase) *instance {
		return &instance{spec: &workload.Spec{Runtime: runtime, ImageDigest: digest}, phase: p}
	}

	s := &Supervisor{instances: map[InstanceID]*instance{
		{Slot: 0}: one(workload.RuntimeOCI, digest, phaseRunning),
		{Slot: 1}: one(workload.RuntimeOCI, digest, phaseWaiting),
		{Slot: 2}: one(workload.RuntimeOCI, digest, phaseDenied),
		{Slot: 3}: one(workload.RuntimeOCI, image.Digest{2}, phaseRunning),
	}}
	if n := len(housekeepingHost{s}.Users(digest)); n != 2 {
		t.Errorf("%d instances, want the one that runs and the one that waits", n)
	}
}
