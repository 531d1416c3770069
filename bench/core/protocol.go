package main

import (
	"log"
	"syscall"
	"time"

	"colloid.net/meshd/cell"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/sim"
)

const largeStore = 100_000

// measureAntiEntropy syncs two simulated cells with 100,000 keys at 10 ms RTT: with 10 differences, with 10,000, and
// with one cell empty.
func measureAntiEntropy() {
	for _, differing := range []int{10, 10_000} {
		bytes, seconds := differ(differing)
		name := "ae_10_of_100k"
		if differing > 10 {
			name = "ae_10k_of_100k"
		}
		bench(name+"_bytes", bytes)
		bench(name+"_s", seconds)
	}
	w := world(2)
	w.Node(0).Boot()
	w.Node(1).Boot()
	w.Run(time.Second)
	fill(w.Node(0).Cell().Store(), largeStore)
	begin, wall := w.Now(), time.Now()
	w.Node(1).Connect(w.Node(0))
	if _, ok := w.Until(time.Minute, func() bool {
		return w.Node(1).Cell().Phase() == cell.Active && w.Node(1).Cell().Store().Len() > largeStore
	}); !ok {
		log.Fatal("bench: the new cell did not catch up")
	}
	bench("join_100k_keys_s", (w.Now() - begin).Seconds())
	bench("join_100k_keys_cpu_s", time.Since(wall).Seconds())
}

func world(cells int) *sim.World {
	return sim.New(sim.Options{
		Seed: 1, Cells: cells, KeysMax: 4 * largeStore,
		Network: sim.NetworkOptions{DelayMin: 5 * time.Millisecond, DelayMax: 5*time.Millisecond + 1},
	})
}

// differ returns the bytes and virtual time needed to reconcile two stores, excluding background traffic.
func differ(keys int) (bytes, seconds float64) {
	w := world(2)
	must(w.Form(time.Minute))
	w.Run(20 * time.Second)
	a, b := w.Node(0).Cell().Store(), w.Node(1).Cell().Store()
	fill(a, largeStore)
	fill(b, largeStore)
	_, idleBefore := w.Traffic()
	w.Run(time.Second)
	_, idleAfter := w.Traffic()
	for i := range keys {
		put(a, healthKey(i*(largeStore/keys)), wire.CellID(5), 1<<wire.CounterBits+uint64(i))
	}
	_, before := w.Traffic()
	var last uint64
	var began time.Duration
	if _, ok := w.Until(2*time.Minute, func() bool {
		_, now := w.Traffic()
		if began == 0 && now-before > 20*(idleAfter-idleBefore) {
			began = w.Now()
		}
		last = now
		return a.Root() == b.Root()
	}); !ok {
		log.Fatal("bench: the stores did not become equal")
	}
	w.Run(time.Second)
	_, last = w.Traffic()
	if began == 0 {
		began = w.Now()
	}
	return float64(last - before), (w.Now() - began - time.Second).Seconds()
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
