package sim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// database is a cluster of three that runs the workload databaseKey on a volume.
type database struct {
	*World
	t     *testing.T
	first *Node // the first owner
}

// forEachKindOfVolume runs a test with a process and a container, on both kinds of volume.
func forEachKindOfVolume(t *testing.T, test func(d database, v1, v2 string)) {
	for _, isSynchronous := range []bool{true, false} {
		for _, prefix := range []string{"/bin/", "registry.example/"} {
			t.Run(fmt.Sprintf("synchronous=%t,process=%t", isSynchronous, prefix == "/bin/"), func(t *testing.T) {
				t.Parallel()
				d := database{World: form(t, Options{Seed: 1, Cells: 3, Synchronous: isSynchronous}), t: t}
				d.World.RequireSignatures()
				run(t, d.World, 5*time.Second)
				d.apply(prefix+"v1", 30*time.Second)

				d.first = d.runner(t, databaseKey)
				test(d, prefix+"v1", prefix+"v2")
			})
		}
	}
}

func (d database) apply(image string, wait time.Duration) {
	d.Apply(Fault{Verb: Write, Key: databaseKey, Replicas: 1, Image: image, Shape: Shape{Volume: true}})
	run(d.t, d.World, wait)
}

func refuse(image string, nodes ...*Node) {
	for _, n := range nodes {
		n.host.Deny = func(s *workload.Spec) string {
			if s.Image == image {
				return "the host refuses " + image
			}
			return ""
		}
	}
}

// expect checks the images of all instances so far, and that status has counted the stops between them.
func (d database) expect(images ...string) {
	d.t.Helper()
	var started []string
	for _, i := range d.started[databaseKey] {
		started = append(started, i.runs.Image)
	}
	if !slices.Equal(started, images) {
		d.t.Fatalf("started %d instances, %.8q; want %q", len(started), started[:min(8, len(started))], images)
	}

	shown := d.nodes[0].Workload(databaseKey).Instances
	if len(shown) != 1 || shown[0].State != api.InstanceReady || shown[0].Stops != len(images)-1 {
		d.t.Errorf("status shows %+v, want one ready instance after %d stops", shown, len(images)-1)
	}
}

func TestAReplicaMovesAndIsUpdatedInOneStep(t *testing.T) {
	t.Parallel()
	forEachKindOfVolume(t, func(d database, v1, v2 string) {
		others := slices.DeleteFunc(slices.Clone(d.nodes), func(n *Node) bool { return n == d.first })
		refuse(v2, d.first, others[0])
		d.apply(v2, time.Minute)
		d.expect(v1, v2)
	})
}

func TestAnUpdateThatNoCellTakesStopsNothing(t *testing.T) {
	t.Parallel()
	forEachKindOfVolume(t, func(d database, v1, v2 string) {
		refuse(v2, d.nodes...)
		d.apply(v2, 4*time.Minute)
		d.expect(v1)

		alarms := d.nodes[0].status().Alarms
		if !slices.ContainsFunc(alarms, func(a api.Alarm) bool { return a.Workload == databaseKey }) {
			d.t.Errorf("no alarm concerns the workload: %+v", alarms)
		}
	})
}

// The image of a revision arrives after the operator has given up on it. A later return to it needs no move.
func TestARefusalIsForgottenWithItsRevision(t *testing.T) {
	t.Parallel()
	forEachKindOfVolume(t, func(d database, v1, v2 string) {
		refuse(v2, d.nodes...)
		d.apply(v2, 10*time.Second)
		d.apply(v1, 10*time.Second)
		refuse("", d.nodes...)
		run(d.t, d.World, 70*time.Second)

		d.apply(v2, 20*time.Second)
		d.expect(v1, v2)
		if d.runner(d.t, databaseKey) != d.first {
			d.t.Error("the replica has moved")
		}
	})
}

func TestEveryStopIsCounted(t *testing.T) {
	t.Parallel()
	forEachKindOfVolume(t, func(d database, v1, v2 string) {
		d.nodes[0].Drain(d.first, true)
		run(d.t, d.World, 30*time.Second)
		d.expect(v1, v1)

		d.apply(v2, 30*time.Second)
		d.expect(v1, v1, v2)
	})
}

// Without a volume, the successor starts first, and its predecessor's record is gone soon after the stop.
func TestStopsOfAStatelessReplicaAreCounted(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3})
	for stops, image := range []string{"/bin/v1", "/bin/v2", "/bin/v3"} {
		w.nodes[0].Set("spread.web", Spec(1, image), api.ExpectAny, nil)
		run(t, w, time.Minute)
		if shown := w.nodes[0].Workload("spread.web").Instances; len(shown) != 1 || shown[0].Stops != stops {
			t.Fatalf("status shows %+v, want one instance after %d stops", shown, stops)
		}
	}
}
