package sim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/workloads/blobs"
)

// applyWithFile applies three replicas with a file of the largest size, and returns once the spec is acknowledged.
func applyWithFile(t *testing.T, w *World, store bool) blobs.ID {
	return applyFileOfSize(t, w, store, 1<<20)
}

func applyFileOfSize(t *testing.T, w *World, store bool, size int) (id blobs.ID) {
	t.Helper()
	e := &workload.Environment{Files: []workload.File{{Path: "/f", Content: make([]byte, size)}}}
	w.Node(0).Environment("spread.web", e, store, func(digest [32]byte) { id = blobs.ID{Workload: "web", Digest: digest} })
	until(t, w, time.Minute, "the digest", func() bool { return id != blobs.ID{} })

	holds := func(n *Node) bool { return n.disk.bodies[id] != nil }
	if store && (!holds(w.Node(0)) || !slices.ContainsFunc(w.Nodes()[1:], holds)) {
		t.Fatal("the body was acknowledged before two disks held it")
	}

	raw, err := workload.Encode(&workload.Spec{
		Runtime: workload.RuntimeProcess, Replicas: 3, Image: "/bin/a", EnvironmentDigest: id.Digest,
	})
	if err != nil {
		t.Fatal(err)
	}

	w.Node(0).Set("spread.web", raw, api.ExpectAny, nil)
	run(t, w, time.Second)
	return id
}

func TestBodySurvivesItsWriterAndCorruption(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3})
	run(t, w, 15*time.Second)
	id := applyWithFile(t, w, true)
	run(t, w, 30*time.Minute)

	for _, n := range w.Nodes() {
		n.PowerOff()
	}

	w.Node(1).disk.bodies[id] = []byte("corrupt")
	w.Node(1).Boot()
	w.Node(2).Boot()
	until(t, w, time.Minute, "2 replicas and a repaired file", func() bool {
		return readyNow(w, "") == 2 && len(w.Node(1).disk.bodies[id]) > 1<<20
	})
}

func TestMissingBodyKeepsThePreviousRevision(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 2, Cells: 3})
	w.Node(0).Set("spread.web", spec(t, 3, "/bin/old"), api.ExpectAny, nil)
	until(t, w, time.Minute, "3 replicas", func() bool { return readyNow(w, "") == 3 })
	applyWithFile(t, w, false)
	run(t, w, 10*time.Minute)
	if ready, alarms := readyNow(w, "/bin/old"), w.Node(1).alarms(); ready != 3 || alarms["critical"] == 0 {
		t.Fatalf("%d old replicas serve, alarms %v; want 3 and a critical alarm", ready, alarms)
	}
}

func TestApplyEnforcesTheBodyQuota(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 3, Cells: 1})
	var err error
	w.Node(0).assembly.Bodies.Put(blobs.ID{Workload: "web"}, make([]byte, blobs.Quota+1), func(_ bool, e error) { err = e })
	if err != blobs.ErrQuota {
		t.Fatalf("Put returned %v, want ErrQuota", err)
	}
}

func TestRevocationNamesPasswordsInVariables(t *testing.T) {
	t.Parallel()
	w := newTrustWorld(t)
	spec, err := workload.Encode(&workload.Spec{Runtime: workload.RuntimeProcess, Image: "/bin/v1", Environment: []string{
		"DATABASE=postgres://app:hunter2@db/app", "DB_PASSWORD=hunter2", "LANG=C", "TZ=UTC",
	}})
	if err != nil {
		t.Fatal(err)
	}

	w.declare("spread.web", spec)
	want := "[web: env DATABASE web: env DB_PASSWORD web: if they are secret, env LANG, TZ]"
	if got := fmt.Sprint(w.nodes[0].assembly.Bodies.Secrets()); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestDeployKeyHasAShareOfTheBodyQuota(t *testing.T) {
	t.Parallel()
	bodies := newTrustWorld(t).nodes[0].assembly.Bodies
	for name, want := range map[string]error{"web-app": blobs.ErrDeployQuota, "db": nil} {
		if err := bodies.CheckDeployQuota(blobs.ID{Workload: name}, blobs.Quota/2+1); err != want {
			t.Errorf("%s: got %v, want %v", name, err, want)
		}
	}
}
