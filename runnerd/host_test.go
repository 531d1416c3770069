package runnerd_test

import (
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/runnerdtest"
)

// A process that listens only on the old address is restarted with the new one.
// Covers: F158.
func TestInstancesFollowTheAddressOfTheHost(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	h.timing.Liveness = 400 * time.Millisecond
	client := runnerdtest.Attach(t, h.open())
	spec := runnerdtest.Spec(h.binary, "listen")
	port := testenv.UnusedAddress(t).Port()
	spec.Ports = []workload.Port{{Container: port, Host: port}}
	spec.Health = workload.Health{Kind: workload.HealthTCP, Port: port, IntervalMillisecond: 100, FailuresMax: 2}
	id := client.Start("spread.listen", 0, spec)
	client.Await(id, ready)

	move := func(address ...byte) {
		client.AwaitAcknowledged(client.Send(&runnerpb.Command{Body: &runnerpb.Command_Host{Host: &runnerpb.Host{Address: address}}}))
	}
	move(127, 0, 0, 1) // unchanged
	time.Sleep(300 * time.Millisecond)
	if i := client.Instance(id); i.State != ready || i.Restarts != 0 {
		t.Fatalf("a command that changes nothing: %v", i)
	}

	move(127, 0, 0, 9)
	move(127, 0, 0, 9)
	client.Until("it to be ready at the new address", func() bool {
		i := client.Locked(id)
		return i.State == ready && i.Restarts > 0
	})
}

// Covers: F158.
func TestAMalformedAddressEndsTheConnection(t *testing.T) {
	h := newHost(t)
	client := runnerdtest.Attach(t, h.open())
	client.Send(&runnerpb.Command{Body: &runnerpb.Command_Host{Host: &runnerpb.Host{Address: []byte{1, 2, 3}}}})
	client.AwaitEnd()
}
