package main

import (
	"fmt"
	"log"
	"syscall"
	"time"

	"colloid.net/meshd/cell"
	"colloid.net/meshd/clock"
	"colloid.net/test/sim"
)

const largeStore = 100_000

// measureAntiEntropy reports how a simulated cell catches up with a store of 100,000 keys at 10 ms RTT: when it joins,
// and when it restarts after it has missed 10 or 10,000 writes. The figures include the handshake and the heartbeats.
func measureAntiEntropy() {
	w := sim.New(sim.Options{
		Seed: 1, Cells: 2, KeysMax: 4 * largeStore,
		Network: sim.NetworkOptions{DelayMin: 5 * time.Millisecond, DelayMax: 5*time.Millisecond + 1},
	})

	writer := w.Node(0)
	reader := w.Node(1)
	writer.Boot()
	reader.Boot()
	must(w.Run(time.Second))
	writeKeys(w, writer, largeStore)

	cpuBefore := cpuTime()
	reader.Connect(writer)
	_, took := catchUp(w, reader, writer)
	bench("join_100k_keys_s", took.Seconds())
	bench("join_100k_keys_cpu_s", (cpuTime() - cpuBefore).Seconds())

	for _, missed := range []int{10, 10_000} {
		must(w.Run(time.Minute)) // the reader's store reaches its disk
		reader.Kill()
		writeKeys(w, writer, missed)
		must(w.Run(time.Minute)) // gossip gives up, so that only anti-entropy can deliver the writes
		reader.Boot()
		bytes, took := catchUp(w, reader, writer)
		bench(fmt.Sprintf("ae_%d_of_100k_bytes", missed), float64(bytes))
		bench(fmt.Sprintf("ae_%d_of_100k_s", missed), took.Seconds())
	}
}

// writeKeys gives new values of 40 bytes to the first count keys of a workload's key-value store. The cell makes the
// writes itself, because its peers accept only signed records.
func writeKeys(w *sim.World, n *sim.Node, count int) {
	const batch = 100 // within the cell's limit on pending writes
	value := fmt.Appendf(nil, "%040d", w.Now())
	for first := 0; first < count; first += batch {
		pending := 0
		for i := first; i < min(first+batch, count); i++ {
			pending++
			n.Input(func(now clock.Instant) {
				n.Cell().WriteValue(now, "bench", fmt.Sprintf("%021d", i), value, nil, 2*largeStore, func(err error) {
					must(err)
					pending--
				})
			})
		}

		if _, ok := w.Until(time.Minute, func() bool { return pending == 0 }); !ok {
			log.Fatalf("bench: %d writes were not answered: %v", pending, w.Failure)
		}
	}
}

// catchUp runs the world until reader is active and has the same store as writer. It returns the traffic of both cells
// and the virtual time.
func catchUp(w *sim.World, reader, writer *sim.Node) (bytes uint64, took time.Duration) {
	_, before := w.Traffic()
	took, ok := w.Until(5*time.Minute, func() bool {
		return reader.Cell().Phase() == cell.Active && reader.Cell().Store().Root() == writer.Cell().Store().Root()
	})
	if !ok {
		log.Fatalf("bench: the stores did not become equal: %v", w.Failure)
	}

	_, after := w.Traffic()
	return after - before, took
}

// measureSimulator reports the simulated seconds of a 50-cell cluster per CPU second.
func measureSimulator() {
	bench("sim50_speedup_x", medianOf(func() float64 {
		w := sim.New(sim.Options{Seed: 1, Cells: 50})
		must(w.Form(time.Minute))
		begin := cpuTime()
		const virtual = 10 * time.Minute
		must(w.Run(virtual))
		return virtual.Seconds() / (cpuTime() - begin).Seconds()
	}))
}

// cpuTime returns this process's CPU time.
func cpuTime() time.Duration {
	var usage syscall.Rusage
	must(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
