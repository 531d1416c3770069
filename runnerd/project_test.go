package runnerd_test

import (
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"

	"colloid.net/internal/helper"
	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/runnerdtest"
)

func TestMeshdCanEndABackoff(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	h.timing.BackoffFirst, h.timing.BackoffMax = time.Hour, time.Hour
	client := runnerdtest.Attach(t, h.open())
	spec := runnerdtest.Spec(h.binary, "exit", "x", "y")
	id := client.Start("spread.app", 0, spec)
	client.Await(id, backoff)

	start := runnerdtest.StartOf(t, "spread.app", 0, spec)
	start.ResetBackoff = true
	client.Send(&runnerpb.Command{Body: &runnerpb.Command_Start{Start: start}})
	client.Until("another attempt", func() bool { return client.Locked(id).GetRestarts() == 2 })
}

func TestShutdownStopsADependencyLast(t *testing.T) {
	testenv.Full(t)
	c := newContainers(t, "allow_unlimited true")
	d := c.daemon(0)
	d.Run(t)
	client := d.Connect()

	spec := c.spec(v1.Config{Cmd: []string{"sleep", "1000"}})
	queue := client.Start("spread.queue", 0, spec)
	spec.DependsOn = []workload.Dependency{{Name: "queue"}}
	worker := client.Start("spread.worker", 0, spec)
	client.Await(queue, ready)
	client.Await(worker, ready)

	if err := unix.Kill(d.PID(), helper.ReleaseSignal); err != nil {
		t.Fatal(err)
	}

	client.Await(queue, runnerpb.InstanceState_INSTANCE_STOPPING)
	if i := client.Instance(worker); i != nil {
		t.Errorf("the queue is stopped while its worker is %v", i.State)
	}
	client.Stop(queue, 0)
}
