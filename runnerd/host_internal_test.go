package runnerd

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/backend/process"
)

// noBackend fails every launch and reports the environment that it was given.
type noBackend struct {
	*process.Backend
	asked chan []string
}

func (b noBackend) Prepare(_ context.Context, job *backend.Job) (*os.File, error) {
	b.asked <- job.Config.Environment
	return nil, errors.New("not now")
}

// An instance launched after the host's address changed gets the new address, so a slow start must not get it
// restarted.
// Covers: F158.
func TestLaunchAfterAddressChangeUsesNewAddress(t *testing.T) {
	directory := t.TempDir()
	policyFile := filepath.Join(directory, "policy")
	text := fmt.Sprintf("process /bin/true { sha256 %064x; user %d; args any; env any }\n", 1, os.Geteuid())
	if err := os.WriteFile(policyFile, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}

	s, err := Open(Options{Directory: filepath.Join(directory, "state"), PolicyFile: policyFile})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()

	fake := noBackend{asked: make(chan []string, 16)}
	id := InstanceID{KeyHash: 1, Slot: 2, Digest: 3}
	s.do(func() {
		s.backends[workload.RuntimeProcess] = fake
		i := &instance{id: id, key: "spread.a", phase: phaseLaunching, address: netip.MustParseAddr("192.0.2.1"),
			directory: filepath.Join(directory, "state", "instances", id.String()),
			spec:      &workload.Spec{Runtime: workload.RuntimeProcess, Replicas: 1, Image: "/bin/true", ImageDigest: [32]byte{31: 1}}}

		s.instances[id] = i
		if err := s.host(&session{}, &runnerpb.Host{Address: []byte{192, 0, 2, 7}}); err != nil || !i.moved {
			t.Errorf("%v, moved %v", err, i.moved)
		}

		s.launchNow(i)
		if i.moved {
			t.Error("the instance is marked as using the old address")
		}
	})

	want := "COLLOID_ADDRESS=192.0.2.7"
	if environment := <-fake.asked; !slices.Contains(environment, want) {
		t.Errorf("%q lacks %s", environment, want)
	}
}

// A container never uses the host's address, so an address change must not restart its health check.
// Covers: F158.
func TestContainersDoNotMoveWithTheirHost(t *testing.T) {
	s, err := Open(Options{Directory: filepath.Join(t.TempDir(), "state"), PolicyFile: "/nowhere/policy"})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()

	s.do(func() {
		id := InstanceID{KeyHash: 1, Slot: 2, Digest: 3}
		i := &instance{id: id, key: "spread.a", phase: phaseRunning, epoch: 7, address: netip.MustParseAddr("192.0.2.1"),
			directory: t.TempDir(), spec: &workload.Spec{Runtime: workload.RuntimeOCI, Replicas: 1}}
		s.instances[id] = i
		defer delete(s.instances, id)

		if err := s.host(&session{}, &runnerpb.Host{Address: []byte{192, 0, 2, 7}}); err != nil {
			t.Error(err)
		}
		if i.moved || i.epoch != 7 || i.address != netip.MustParseAddr("192.0.2.7") {
			t.Errorf("moved %v, epoch %d, address %v", i.moved, i.epoch, i.address)
		}
	})
}

func (noBackend) Fetch(context.Context, *backend.Job, func(string)) error { return nil }
