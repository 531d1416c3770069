// Command colloid-sim is a developer tool that runs simulated clusters (see package test/sim). It runs many seeds, or
// a single scenario whose faults it shrinks on failure.
//
//	go run ./cmd/colloid-sim -cells 50 -hours 1 -seed 7 -faults all
//	go run ./cmd/colloid-sim -set ci      # the seeds that every change must pass
//	go run ./cmd/colloid-sim -set long    # new seeds until interrupted
//
// Ctrl-C stops the run and prints the results so far; a second Ctrl-C exits immediately. The exit status is 1 for a
// failure, 2 for invalid arguments and 130 if interrupted.
package main

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"math"
	"os"
	"os/signal"
	"runtime"
	"runtime/debug"
	"slices"
	"syscall"
	"time"

	"colloid.net/test/sim"
)

const (
	ciSeeds = 850
	ciHours = 140
)

// Limits on the flags. Memory is quadratic in the number of cells, and virtual time must fit in a Duration.
const (
	cellsMax = 1000
	hoursMax = 10_000
	jobsMax  = 1024
)

// Exit statuses.
const (
	exitOK          = 0
	exitFailed      = 1
	exitUsage       = 2
	exitInterrupted = 130
)

// arguments holds the parsed flags.
type arguments struct {
	cells  int
	hours  float64
	seed   uint64
	faults string
	trace  bool
	set    string
	count  int
	jobs   int
	shrink bool
}

// Flags that apply only to a single scenario, or only to a set.
var (
	ofOne = []string{"cells", "hours", "faults", "trace"}
	ofSet = []string{"count", "jobs", "shrink"}
)

func parse() *arguments {
	a := &arguments{}
	flag.IntVar(&a.cells, "cells", 5, "number of cells; not with -set")
	flag.Float64Var(&a.hours, "hours", 1, "virtual hours with faults; not with -set")
	flag.Uint64Var(&a.seed, "seed", 1, "random seed, or the first seed with -set")
	flag.StringVar(&a.faults, "faults", "all", "all, none, or a comma-separated list of fault types; not with -set")
	flag.BoolVar(&a.trace, "trace", false, "print the timeline during the run; not with -set")
	flag.StringVar(&a.set, "set", "", "seed set: ci, or long to run until interrupted")
	flag.IntVar(&a.count, "count", 0, "number of seeds to run with -set (0 uses the set's default)")
	flag.IntVar(&a.jobs, "jobs", runtime.GOMAXPROCS(0), "number of parallel scenarios with -set")
	flag.BoolVar(&a.shrink, "shrink", true, "shrink the first failure of a set, which takes hundreds of runs")
	flag.Parse()

	switch {
	case flag.NArg() > 0:
		refuse("unexpected argument %q", flag.Arg(0))
	case a.count < 0 || a.count > math.MaxInt32:
		refuse("-count %d: want 0 to %d", a.count, math.MaxInt32)
	case a.seed > math.MaxUint64-math.MaxInt32:
		refuse("-seed %d: want at most %d", a.seed, uint64(math.MaxUint64-math.MaxInt32))
	case a.jobs < 1 || a.jobs > jobsMax:
		refuse("-jobs %d: want 1 to %d", a.jobs, jobsMax)
	case a.cells < 1 || a.cells > cellsMax:
		refuse("-cells %d: want 1 to %d", a.cells, cellsMax)
	case !(a.hours > 0 && a.hours <= hoursMax): // also rejects NaN
		refuse("-hours %v: want more than 0 and at most %d", a.hours, hoursMax)
	case a.set != "" && a.set != "ci" && a.set != "long":
		refuse("unknown set %q: want ci or long", a.set)
	}

	flag.Visit(func(f *flag.Flag) { // never ignore a flag silently
		if a.set != "" && slices.Contains(ofOne, f.Name) {
			refuse("-%s has no effect with -set, which generates its own scenarios: remove one of the flags", f.Name)
		}
		if a.set == "" && slices.Contains(ofSet, f.Name) {
			refuse("-%s has no effect on a single scenario: add -set ci or -set long, or leave it out", f.Name)
		}
	})

	return a
}

// refuse prints a usage error and exits.
func refuse(format string, values ...any) {
	fmt.Fprintf(os.Stderr, "colloid-sim: "+format+"\n", values...)
	os.Exit(exitUsage)
}

func main() {
	a := parse()
	debug.SetGCPercent(400) // a run keeps little and allocates much
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal kills the process
	switch a.set {
	case "ci":
		os.Exit(a.many(ctx, cmp.Or(a.count, ciSeeds)))
	case "long":
		os.Exit(a.many(ctx, a.count))
	}

	os.Exit(a.single(ctx))
}

// prepare runs on each cluster before its first fault. Tests use it to violate invariants.
var prepare func(w *sim.World)

// replay returns the command that reproduces the scenario for seed.
func (a *arguments) replay(seed uint64) string {
	if a.set != "" {
		return fmt.Sprintf("go run ./cmd/colloid-sim -set %s -seed %d -count 1", a.set, seed)
	}
	return fmt.Sprintf("go run ./cmd/colloid-sim -cells %d -hours %v -seed %d -faults %s", a.cells, a.hours, seed, a.faults)
}

func (a *arguments) single(ctx context.Context) int {
	verbs, err := sim.ParseVerbs(a.faults)
	if err != nil {
		refuse("-faults: %v", err)
	}

	scenario := sim.Generate(a.seed, a.cells, time.Duration(a.hours*float64(time.Hour)), verbs)
	scenario.Prepare = prepare
	var show func(string)
	if a.trace {
		show = func(line string) { fmt.Println(line) }
	}

	begin := time.Now()
	result := scenario.RunUntil(ctx, show)
	took := time.Since(begin)
	fmt.Printf("seed %d: %v\n", a.seed, result)
	fmt.Printf("%.1f s, %.0f x real time, %d faults\n", took.Seconds(), result.Virtual.Seconds()/took.Seconds(),
		len(scenario.Faults))

	switch {
	case sim.RuleOf(result.Failure) == sim.RuleInterrupted:
		fmt.Printf("interrupted after %v of virtual time\n", result.Virtual.Round(time.Second))
		return exitInterrupted
	case result.Failure == nil:
		return exitOK
	}

	a.report(ctx, scenario, result.Failure)
	return exitFailed
}
