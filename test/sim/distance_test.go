package sim

import (
	"fmt"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// distant is a cluster of two near machines and a third, with workloads on synchronous volumes.
type distant struct {
	*World
	t      *testing.T
	far    *Node
	groups map[string]string // by the key of each workload
}

func newDistant(t *testing.T, roundTrip time.Duration) *distant {
	w := form(t, Options{Seed: 1, Cells: 3, Synchronous: true, Distances: []time.Duration{0, 0, roundTrip / 2}})
	run(t, w, 10*time.Second)
	return &distant{World: w, t: t, far: w.nodes[2], groups: map[string]string{}}
}

func (d *distant) apply(name, group string, constraints ...workload.Constraint) {
	d.t.Helper()
	raw, err := workload.Encode(&workload.Spec{Runtime: workload.RuntimeProcess, Image: "/bin/db", Stateful: true, Replicas: 1,
		Group: group, Constraints: constraints,
		Replication: workload.ReplicationSync, Volumes: []workload.Volume{{Name: "d", MountPath: "/d"}}})
	if err != nil {
		d.t.Fatal(err)
	}

	d.groups["stateful."+name] = group
	d.nodes[0].Set("stateful."+name, raw, api.ExpectAny, nil)
}

// awaitWrites waits until every volume has acknowledged a write that began after the call.
func (d *distant) awaitWrites(limit time.Duration) {
	d.t.Helper()
	since := d.now + time.Second
	until(d.t, d.World, limit, "a write to every volume", func() bool {
		for _, group := range d.groups {
			if d.volumes.group(group+"-0").at < since {
				return false
			}
		}
		return true
	})
}

func (d *distant) expectNothingFar(when string) {
	d.t.Helper()
	if running := d.far.Running(); len(running) > 0 {
		d.t.Fatalf("%s, the far machine runs %v", when, running)
	}
}

func (d *distant) warns() bool {
	status := d.nodes[0].status()
	return status.HasAlarm(api.AlarmVolumeDistantOwner)
}

func TestAMoveDoesNotAlternateBetweenNeighbours(t *testing.T) {
	const far = 50 * time.Millisecond
	w := form(t, Options{Seed: 1, Cells: 5, Synchronous: true, Distances: []time.Duration{far, far, 0, 0, 0}})
	d := &distant{World: w, t: t, groups: map[string]string{}}
	spares := w.nodes[3:]
	drainSpares := func(isDrained bool) {
		for _, n := range spares {
			n.Drain(n, isDrained)
		}
		run(t, w, 20*time.Second)
	}

	drainSpares(true)
	d.apply("db", "db")
	d.awaitWrites(time.Minute)
	drainSpares(false)

	// The destination gets its vote before it is ready for the handover.
	for _, n := range spares {
		n.host.Mute = true
	}

	var onlySpares []workload.Constraint
	for _, name := range []string{"n0", "n1", "n2"} {
		onlySpares = append(onlySpares, workload.Constraint{Label: "hostname", Value: name, Negate: true})
	}
	d.apply("db", "db", onlySpares...)
	run(t, w, 10*time.Second)

	if copies := len(spares[0].blockd.replicas) + len(spares[1].blockd.replicas); copies != 1 {
		t.Errorf("the move has copied the volume to %d hosts, want 1", copies)
	}
}

func TestOwnersStayBesideTheirNearestFollower(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for _, roundTrip := range []time.Duration{30 * time.Millisecond, 80 * time.Millisecond, 300 * time.Millisecond} {
		t.Run(roundTrip.String(), func(t *testing.T) {
			d := newDistant(t, roundTrip)
			for i := range 7 {
				d.apply(fmt.Sprint("db", i), fmt.Sprint("db", i))
			}
			d.awaitWrites(time.Minute)
			run(t, d.World, 10*time.Second)
			d.expectNothingFar("at first")

			// From the second cut on, the near successor has only just returned, and is damped.
			for _, n := range []*Node{d.nodes[0], d.nodes[1], d.nodes[0]} {
				n.PowerOff()
				limit := 15 * time.Second
				if roundTrip > 100*time.Millisecond {
					limit = 20 * time.Second
				}
				d.awaitWrites(limit)
				d.expectNothingFar("after a power cut")

				n.Boot()
				run(t, d.World, 30*time.Second)
				d.expectNothingFar("after a return")
			}

			if d.warns() {
				t.Error("status warns of a distant owner")
			}
		})
	}
}

func TestRebalanceMovesADistantOwner(t *testing.T) {
	t.Parallel()
	for _, names := range [][]string{{"db"}, {"db", "sidecar"}} {
		d := newDistant(t, 80*time.Millisecond)
		for _, name := range names {
			d.apply(name, "db", workload.Constraint{Label: "hostname", Value: "n2"})
		}
		d.awaitWrites(time.Minute)
		run(t, d.World, 10*time.Second)
		if d.warns() {
			t.Fatal("status warns, although no other cell may run the workload")
		}

		for _, name := range names {
			d.apply(name, "db")
		}
		run(t, d.World, time.Minute)
		if len(d.far.Running()) != len(names) || !d.warns() {
			t.Fatalf("the far machine runs %v, and status warns: %t", d.far.Running(), d.warns())
		}

		d.nodes[0].Command(request(api.CodeRebalance, "\x00"), func(response) {})
		run(t, d.World, 30*time.Second)
		d.awaitWrites(10 * time.Second)
		d.expectNothingFar("after a rebalance")
		if d.warns() {
			t.Error("status still warns")
		}
	}
}

func TestAReplicaNeedNotRunTheWorkload(t *testing.T) {
	t.Parallel()
	d := newDistant(t, 100*time.Millisecond)
	d.apply("db", "db", workload.Constraint{Label: "hostname", Value: "n2", Negate: true})
	d.awaitWrites(time.Minute)
	run(t, d.World, 10*time.Second)

	d.runner(t, "stateful.db").PowerOff()
	d.awaitWrites(15 * time.Second)
	d.expectNothingFar("after a power cut")
}

func TestStatusNamesAnInstanceOutsideTheClusterNetwork(t *testing.T) {
	t.Parallel()
	w := world(t, Options{Seed: 1, Cells: 3, NetworkRange: smallRange})
	w.nodes[2].bpfd.isAbsent = true
	if err := w.Form(30 * time.Second); err != nil {
		t.Fatal(err)
	}

	for _, host := range []string{"n2", "n1"} {
		raw, err := workload.Encode(&workload.Spec{Runtime: workload.RuntimeProcess, Image: "/bin/api", Replicas: 1,
			Ports:       []workload.Port{{Host: 8080, Container: 8080, Protocol: workload.TCP}},
			Constraints: []workload.Constraint{{Label: "hostname", Value: host}}})
		if err != nil {
			t.Fatal(err)
		}

		w.nodes[0].Set("spread.api", raw, api.ExpectAny, nil)
		run(t, w, time.Minute)
		for _, n := range w.nodes {
			if status := n.status(); status.HasAlarm(api.AlarmNetworkMissing) != (host == "n2") {
				t.Errorf("the process runs on %s, and n%d has the alarms %v", host, n.Index, status.Alarms)
			}
		}
	}
}
