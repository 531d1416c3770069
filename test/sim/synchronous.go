package sim

import (
	"math/rand/v2"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
)

const (
	// One seed in synchronousOneIn runs a synchronous volume, whose Raft group costs many events.
	synchronousOneIn = 32
	// volumeWithin is the deadline for a synchronous volume to be healthy and written to, once nothing is faulty.
	volumeWithin = 8 * time.Minute

	synchronousKey   = "stateful.sync"
	synchronousGroup = "sync-0"
)

// ForSeed returns the scenario that a seed stands for in a set: Small, or sometimes Synchronous.
func ForSeed(seed uint64) Scenario {
	if seed%synchronousOneIn == synchronousOneIn-1 {
		return Synchronous(seed)
	}
	return Small(seed)
}

// Synchronous returns a scenario in which 3 to 6 cells run one workload on a synchronous volume. No acknowledged write may
// be lost, writes must continue while one machine is down for good, and the volume must heal in the end. Its faults are
// those from which the volume recovers without an operator.
func Synchronous(seed uint64) Scenario {
	random := rand.New(rand.NewPCG(seed, 0x73796e63))
	verbs := []Verb{NetworkFaults, Partition, Cut, Deaf, Crash, Kill, Wipe, Pause, Starve, Runnerd, Exit, Join, Drain, Uncordon}
	s := Generate(seed, 3+random.IntN(4), time.Duration(5+random.IntN(6))*time.Minute, verbs)
	s.Synchronous = true
	s.Routing = false
	s.Checkers = []*Checker{}

	// A second disk could be lost before the first replica has been rebuilt.
	wipes := 0
	s.Faults = slices.DeleteFunc(s.Faults, func(f Fault) bool {
		if f.Verb == Wipe {
			wipes++
		}
		return f.Verb == Wipe && wipes > 1
	})

	return s
}

// startSynchronous applies the workload, and waits until it writes to three replicas.
func startSynchronous(w *World) bool {
	raw, err := workload.Encode(&workload.Spec{Runtime: workload.RuntimeProcess, Image: "/bin/db", Stateful: true, Replicas: 1,
		Replication: workload.ReplicationSync, Volumes: []workload.Volume{{Name: "d", MountPath: "/d"}}})
	if err != nil {
		panic("sim: " + err.Error())
	}
	if w.Run(5*time.Second) != nil { // until the cells know of each other's blockd
		return false
	}

	w.nodes[0].Set(synchronousKey, raw, api.ExpectAny, nil)
	return awaitVolume(w, "ok")
}

// awaitVolume waits until the synchronous volume acknowledges writes, and a cell reports it in one of the states.
func awaitVolume(w *World, states ...string) bool {
	var status api.Status
	for begin := w.now; w.now-begin < volumeWithin; {
		if w.Run(2*time.Second) != nil {
			return false
		}

		isWritten := w.now-w.volumes.group(synchronousGroup).at < time.Second
		for _, n := range w.nodes {
			if n.cell == nil || n.paused {
				continue
			}
			status = api.Status{}
			n.input(func(now clock.Instant) { n.cell.Do(now, func() { n.assembly.SyncVolumes.Status(&status) }) })
			if isWritten && len(status.Volumes) == 1 && slices.Contains(states, string(status.Volumes[0].State)) {
				return true
			}
		}
	}

	w.fail("VOLUME", "%s is not %v and in use after %v: %+v %+v; %s", synchronousGroup, states, volumeWithin, status.Volumes,
		status.Alarms, w.describe())
	return false
}

// awaitFailover checks that writes continue although a machine stays down, unless its loss is the second.
func awaitFailover(w *World, faults []Fault) bool {
	isWiped := slices.ContainsFunc(faults, func(f Fault) bool { return f.Verb == Wipe })
	if w.exempt(isWiped, "VOLUME, no failover after a second loss") {
		return true
	}
	if w.Run(max(0, w.faultsEnd-w.now)) != nil {
		return false
	}

	isDrained := func(n *Node) bool {
		_, drained := w.drained[n.Index]
		return drained
	}

	// The workload needs a machine that takes work.
	hasMachine := slices.ContainsFunc(w.nodes, func(n *Node) bool { return n.cell != nil && !isDrained(n) })
	if w.exempt(!hasMachine, "VOLUME, every machine is drained or down") {
		return true
	}

	return awaitVolume(w, "ok", "degraded")
}
