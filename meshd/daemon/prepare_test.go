package daemon

import (
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/ring"
	"colloid.net/ipc/runnerpb"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/daemon/helpers/runnerclient"
	"colloid.net/meshd/workloads/runstate"
	"google.golang.org/protobuf/proto"
)

// next returns the next Start or Stop that meshd sends, nil if none comes in time.
func (f *fakeRunnerd) next(within time.Duration) (*runnerpb.Start, *runnerpb.Stop) {
	f.t.Helper()
	buffer := make([]byte, ring.RecordMax)
	for deadline := time.Now().Add(within); time.Now().Before(deadline); {
		n, ok, err := f.link.Receive(buffer)
		if err != nil {
			f.t.Fatal(err)
		}
		if !ok {
			f.link.Wait(10 * time.Millisecond)
			continue
		}

		command := new(runnerpb.Command)
		if err := proto.Unmarshal(buffer[:n], command); err != nil {
			f.t.Fatal(err)
		}

		f.send(&runnerpb.Event{Acknowledged: command.Sequence})
		if command.GetStart() != nil || command.GetStop() != nil {
			return command.GetStart(), command.GetStop()
		}
	}

	return nil, nil
}

func (r *running) set(key string, spec *workload.Spec) {
	r.t.Helper()
	value, err := workload.Encode(spec)
	if err != nil {
		r.t.Fatal(err)
	}

	write := api.WriteRequest{Key: key, Value: value, Expect: api.ExpectAny}
	if response := r.daemon.Command(cell.Request{Code: api.CodeSet, Payload: write.Append(nil)}); response.Status != api.OK {
		r.t.Fatalf("%s: %s", key, response.Text)
	}
}

// A stop-first update prefetches first and reports why it waits. An older runnerd gets only a policy check. A malformed
// response closes the connection.
// Covers: F75.
func TestAnUpdateAsksRunnerdToPrepare(t *testing.T) {
	testenv.Full(t)
	r := startDaemon(t, "epoll")
	f := r.connectRunnerd(t, 0)
	f.send(&runnerpb.Event{Body: &runnerpb.Event_Hello{Hello: &runnerpb.Hello{Protocol: runnerclient.Protocol, RunsOci: true}}})
	f.send(&runnerpb.Event{Body: &runnerpb.Event_Listing{Listing: &runnerpb.Listing{}}})
	spec := &workload.Spec{Runtime: workload.RuntimeOCI, Replicas: 1, Image: "registry.example/a",
		Ports: []workload.Port{{Host: 80, Container: 80}}}
	r.set("spread.web", spec)

	first, _ := f.next(20 * time.Second)
	if first == nil || first.PrepareOnly {
		t.Fatalf("%+v", first)
	}

	f.send(&runnerpb.Event{Body: &runnerpb.Event_Instance{Instance: &runnerpb.Instance{Id: first.Id, Key: first.Key,
		Spec: first.Spec, State: runnerpb.InstanceState_INSTANCE_READY, Pid: 1, Ports: []uint32{80}}}})
	spec.Image = "registry.example/b"
	r.set("spread.web", spec)

	ahead, stop := f.next(20 * time.Second)
	for ahead != nil && ahead.Id.Digest == first.Id.Digest {
		ahead, stop = f.next(20 * time.Second) // skip a repeated Start
	}

	if stop != nil || ahead == nil || !ahead.PrepareOnly || ahead.Id.Digest != spec.InstanceDigest() {
		t.Fatalf("%+v, %+v", ahead, stop)
	}

	prepared := func(id *runnerpb.InstanceID, failure string) {
		f.send(&runnerpb.Event{Body: &runnerpb.Event_Prepared{Prepared: &runnerpb.Prepared{Id: id, Error: failure}}})
	}
	prepared(first.Id, "") // unsolicited
	prepared(ahead.Id, "no such\x1b image"+strings.Repeat("!", 1000))

	testenv.Eventually(t, "the failure is known", func() (known bool) {
		r.inspect(func(c *cell.Cell) {
			_, failure, ok := r.daemon.assembly.Orchestrator.Prefetched(runstate.InstanceID{KeyHash: ahead.Id.KeyHash, Digest: ahead.Id.Digest})
			known = ok && strings.HasPrefix(failure, "no such? image!!!") && len(failure) == 200
		})
		return known
	})
	if start, stop := f.next(2500 * time.Millisecond); start != nil || stop != nil {
		t.Fatalf("%+v, %+v", start, stop)
	}

	// Repeat on a new connection, this time successfully.
	f = r.connectRunnerd(t, 0)
	f.send(&runnerpb.Event{Body: &runnerpb.Event_Hello{Hello: &runnerpb.Hello{Protocol: runnerclient.Protocol, RunsOci: true}}})
	f.send(&runnerpb.Event{Body: &runnerpb.Event_Instance{Instance: &runnerpb.Instance{Id: first.Id, Key: first.Key,
		Spec: first.Spec, State: runnerpb.InstanceState_INSTANCE_READY, Pid: 1, Ports: []uint32{80}}}})
	f.send(&runnerpb.Event{Body: &runnerpb.Event_Listing{Listing: &runnerpb.Listing{}}})
	if ahead, stop = f.next(20 * time.Second); ahead == nil || !ahead.PrepareOnly {
		t.Fatalf("%+v, %+v", ahead, stop)
	}

	prepared(ahead.Id, "")
	if ahead, stop = f.next(20 * time.Second); stop == nil || stop.Id.Digest != first.Id.Digest {
		t.Fatalf("%+v, %+v", ahead, stop)
	}

	prepared(&runnerpb.InstanceID{Slot: 1 << 16}, "")
	testenv.Eventually(t, "the connection to close", func() bool {
		connected := true
		r.inspect(func(*cell.Cell) { connected = r.daemon.links["runnerd"].Connected() })
		return !connected
	})
}
