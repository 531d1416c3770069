package runnerd_test

import (
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd"
	"colloid.net/runnerd/runnerdtest"
)

// The queue of removals overflows while meshd is not reading. meshd must still learn of all of them.
func TestRemovalsReachStalledMeshd(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	h.writePolicy("instances 1\n")
	client := runnerdtest.Attach(t, h.open())
	m := runnerdtest.StartOf(t, "spread.many", 0, runnerdtest.Spec(h.binary, "sleep"))
	next := uint32(0)

	start := func(count int) (sequence uint64) {
		for range count {
			m.Id.Slot, m.Id.KeyHash = next, uint64(next)<<32
			next++
			sequence = client.Send(&runnerpb.Command{Body: &runnerpb.Command_Start{Start: m}})
		}
		return sequence
	}

	client.AwaitAcknowledged(start(257)) // one runs, 256 are refused
	client.Reading.Lock()
	sequence := start(6000) // each evicts a denial; only 1024 removals are queued
	client.Reading.Unlock()
	client.AwaitAcknowledged(sequence)
	client.AwaitCount(1 + 256)
	if client.Instance(runnerd.InstanceID{Digest: m.Id.Digest}) == nil {
		t.Error("the running instance is not listed")
	}
}
