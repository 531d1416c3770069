// Command scale measures the controllers of one cell that holds the records of 1,000 cells and 10,000 workloads with
// three replicas.
//
// The controllers are the real ones. They run on a stand-in for the cell, so the results leave out gossip, signatures,
// the failure detector and the encoding of messages for the helpers.
package main

import (
	"flag"
	"fmt"
	"log"
	"os"
	"runtime"
	"runtime/pprof"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/store/schema"
	"golang.org/x/sys/unix"
)

const (
	cells     = 1000
	workloads = 10_000
	replicas  = 3
)

var profile = flag.String("cpuprofile", "", "write a CPU profile to this file")

func main() {
	flag.Parse()
	if *profile != "" {
		file, err := os.Create(*profile)
		if err == nil {
			err = pprof.StartCPUProfile(file)
		}
		if err != nil {
			log.Fatal(err)
		}
		defer pprof.StopCPUProfile()
	}

	small := newCell().applyAll(workloads / 10)
	c := newCell()
	large := c.applyAll(workloads)
	bench("scale_apply_s", large.Seconds())
	bench("scale_apply_growth", large.Seconds()/small.Seconds())
	bench("scale_apply_longest_tick_ms", c.takeLongest())

	var changes []float64
	for i := range 200 {
		key := keyOf(i * 37)
		replica := c.orchestrator.Plan(key).Replicas[0]
		if replica.Cell == c.self {
			continue
		}

		for _, state := range []schema.EndpointState{schema.EndpointUnready, schema.EndpointReady} {
			begin := threadTime()
			c.report(key, replica, state)
			c.settle()
			changes = append(changes, milliseconds(threadTime()-begin))
		}
	}

	slices.Sort(changes)
	bench("scale_change_ms", changes[len(changes)/2])
	c.takeLongest()

	c.members[cells/2].State, c.members[cells/2].InService = schema.Dead, false
	c.each(controller.Controller.ClusterChanged)
	c.settle()
	longest := map[string]float64{"death": c.takeLongest()}
	c.timed(func() { c.each(controller.Controller.Sweep) })
	c.settle()
	longest["sweep"] = c.takeLongest()

	c.timed(func() {
		c.commands[api.CodeRebalance]([]byte{1}, func(r controller.Response) {
			if r.Status != api.OK {
				log.Fatal(r.Text)
			}
		})
	})

	c.settle()
	longest["rebalance"] = c.takeLongest()
	for after, listed := "", 0; listed < workloads; {
		status := new(api.Status)
		c.timed(func() { c.statusPage(status, after) })
		after = status.Next
		listed += len(status.Workloads)
	}

	longest["status"] = c.takeLongest()

	all := 0.0
	for _, name := range []string{"death", "sweep", "rebalance", "status"} {
		bench("scale_"+name+"_tick_ms", longest[name])
		all = max(all, longest[name])
	}

	bench("scale_longest_tick_ms", all)
}

func keyOf(i int) string { return fmt.Sprint("spread.w", i) }

// applyAll applies workloads in batches, plays the cells that they are placed on, and returns the CPU time.
func (c *cell) applyAll(count int) time.Duration {
	const batch = 250 // about what gossip delivers between two updates of the network
	spec := &workload.Spec{Runtime: workload.RuntimeOCI, Image: "registry.example/web", Replicas: replicas, MemoryMiB: 64}
	raw, err := workload.Encode(spec)
	if err != nil {
		log.Fatal(err)
	}

	c.digest, c.needs = spec.InstanceDigest(), schema.ResourcesOf(spec)
	begin := threadTime()
	for first := 0; first < count; first += batch {
		for i := first; i < first+batch; i++ {
			c.Publish(keyOf(i), raw)
		}

		c.settle()
		for i := first; i < first+batch; i++ {
			plan := c.orchestrator.Plan(keyOf(i))
			if len(plan.Replicas) != replicas {
				log.Fatalf("%s: %+v", keyOf(i), plan)
			}

			for _, replica := range plan.Replicas {
				if replica.Cell != c.self {
					c.report(keyOf(i), replica, schema.EndpointReady)
				}
			}
		}

		c.settle()
	}

	return threadTime() - begin
}

func bench(name string, value float64) { fmt.Printf("BENCH %s %.3f\n", name, value) }

func milliseconds(d time.Duration) float64 { return d.Seconds() * 1000 }

func init() { runtime.LockOSThread() }

// threadTime returns the CPU time of the main thread, which stands for the event loop. Unlike elapsed time, it does not
// depend on the load of the machine.
func threadTime() time.Duration {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &now); err != nil {
		log.Fatal(err)
	}
	return time.Duration(now.Nano())
}
