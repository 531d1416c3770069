package sim

import (
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// The second restart waits for a dependency, and meanwhile the first one passes its probation. No signature names that
// revision any more.
func TestRestart_StopsFirstWhenItOvertakesAnotherRestart(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1, Machine{})
	if !s.RequireSignatures() {
		t.Fatal("the cell is not admitted")
	}
	s.pass(5 * time.Second)

	container := func(generation int) func(*workload.Spec) {
		return func(w *workload.Spec) {
			w.Runtime = workload.RuntimeOCI
			w.ImageDigest = [32]byte{1}
			w.DockerCompatible = true
			for range generation {
				w.Generation++
			}
		}
	}

	const image = programRegistry + "/bin/a"
	s.releaseSigned("spread.app", image, 30*time.Second, container(0))
	s.releaseSigned("spread.app", image, 8*time.Second, container(1))
	s.releaseSigned("spread.app", image, 5*time.Second, container(2), dependingOn(workload.Dependency{Name: "db"}))
	s.releaseSigned("spread.db", "/bin/a", 0)

	for range 100 {
		s.pass(50 * time.Millisecond)
		s.expectAtMostOne("spread.app")
	}
	s.pass(15 * time.Second)
	s.expectState("spread.app", "ok")
}

// expectAtMostOne checks that the only host has no two instances of a workload.
func (s site) expectAtMostOne(key string) {
	s.t.Helper()
	count := 0
	for _, i := range s.first().host.sorted() {
		if i.key == key && i.holds() {
			count++
		}
	}
	if count > 1 {
		s.t.Fatalf("%s has %d instances", key, count)
	}
}

// releaseSigned is like release, for a cluster that requires signatures.
func (s site) releaseSigned(key, image string, d time.Duration, edits ...func(*workload.Spec)) {
	s.t.Helper()
	spec := (&Fault{Key: key, Replicas: 1, Image: image}).spec()
	for _, edit := range edits {
		edit(spec)
	}

	raw, err := workload.Encode(spec)
	if err != nil {
		s.t.Fatal(err)
	}

	s.first().terminal().write(api.CodeSet, api.WriteRequest{Expect: api.ExpectAny, Key: key, Value: raw}, func(r response) {
		if r.Status != api.OK {
			s.t.Errorf("apply %s: %s", key, r.Text)
		}
	})
	s.pass(d + 100*time.Millisecond)
}
