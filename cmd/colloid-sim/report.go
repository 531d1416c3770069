package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"colloid.net/test/sim"
)

const (
	shrinkRuns = 400
	linesShown = 200
)

// fail prints a failure and the command that reproduces it.
func (a *arguments) fail(scenario sim.Scenario, failure error) {
	fmt.Printf("FAIL %v\nagain: %s\n", failure, a.replay(scenario.Seed))
}

// report prints the failure, a minimal set of faults that causes it, and the timeline.
func (a *arguments) report(ctx context.Context, scenario sim.Scenario, failure error) {
	a.fail(scenario, failure)
	shrunk, runs := sim.Shrink(ctx, scenario, shrinkRuns)
	how := "reproduce the failure"
	if ctx.Err() != nil {
		how = "reproduce the failure (shrinking was interrupted)"
	}

	fmt.Printf("%d of %d faults %s (%d runs):\n", len(shrunk.Faults), len(scenario.Faults), how, runs)
	for _, f := range shrunk.Faults {
		fmt.Printf("  at %v %v\n", f.At, f)
	}

	if ctx.Err() != nil { // one more run may take long
		return
	}

	var lines []string
	result := shrunk.RunUntil(ctx, func(line string) { lines = append(lines, line) })
	fmt.Printf("timeline of the shrunk run, which ends with %v:\n", result.Failure)
	if len(lines) > linesShown {
		fmt.Printf("  (%d lines omitted)\n", len(lines)-linesShown)
		lines = lines[len(lines)-linesShown:]
	}

	fmt.Println("  " + strings.Join(lines, "\n  "))
}

// tally sums up results from several goroutines.
type tally struct {
	sync.Mutex
	begin    time.Time
	reported time.Time
	next     uint64
	seeds    int
	virtual  time.Duration
	steps    uint64
	hash     uint64 // sum of the runs' hashes
	failed   []uint64
	examined map[string]int // number of checks per invariant
}

// many runs count CI scenarios, or runs until interrupted if count is 0. It fails if any scenario fails or the set's
// coverage is too low.
func (a *arguments) many(ctx context.Context, count int) int {
	t := &tally{begin: time.Now(), reported: time.Now(), next: a.seed, examined: make(map[string]int)}
	var workers sync.WaitGroup
	for range a.jobs {
		workers.Go(func() {
			for ctx.Err() == nil {
				seed, more := t.take(a.seed, count)
				if !more {
					return
				}

				scenario := sim.Small(seed)
				scenario.Prepare = prepare
				result := scenario.RunUntil(ctx, nil)
				if sim.RuleOf(result.Failure) == sim.RuleInterrupted {
					return
				}

				t.add(ctx, a, scenario, result)
			}
		})
	}

	workers.Wait()
	t.show()
	fmt.Printf("hash %016x\n", t.hash)
	t.showCounts()

	whole := a.set == "ci" && a.count == 0
	switch {
	case len(t.failed) > 0:
		return exitFailed
	case count > 0 && t.seeds < count:
		fmt.Printf("interrupted after %d of %d seeds\n", t.seeds, count)
		return exitInterrupted
	case whole && t.virtual < ciHours*time.Hour:
		fmt.Printf("FAIL only %.0f cluster-hours: want %d\n", t.virtual.Hours(), ciHours)
		return exitFailed
	case whole && len(sim.Unexamined(t.examined)) > 0:
		fmt.Printf("FAIL no scenario in the set exercised these invariants: %v\n",
			sim.Unexamined(t.examined))
		return exitFailed
	}

	return exitOK
}

func (t *tally) take(first uint64, count int) (seed uint64, more bool) {
	t.Lock()
	defer t.Unlock()
	seed = t.next
	t.next++
	return seed, count == 0 || seed < first+uint64(count)
}

func (t *tally) add(ctx context.Context, a *arguments, scenario sim.Scenario, result sim.Result) {
	t.Lock()
	defer t.Unlock()

	t.seeds++
	t.virtual += result.Virtual
	t.steps += result.Steps
	t.hash += result.Hash

	for rule, n := range result.Examined {
		t.examined[rule] += n
	}

	if result.Failure != nil {
		t.failed = append(t.failed, scenario.Seed)
		if len(t.failed) == 1 && a.shrink {
			a.report(ctx, scenario, result.Failure)
		} else {
			a.fail(scenario, result.Failure)
		}
	}

	if time.Since(t.reported) > 10*time.Second {
		t.reported = time.Now()
		t.show()
	}
}

// showCounts prints how often each rule was checked and each step taken, and how many seeds used each exemption.
func (t *tally) showCounts() {
	for _, name := range slices.Sorted(maps.Keys(t.examined)) {
		fmt.Printf("%12d  %s\n", t.examined[name], name)
	}
}

func (t *tally) show() {
	took := time.Since(t.begin)
	fmt.Printf("%d seeds, %.1f cluster-hours, %d million steps in %.0f s: %.0f seeds/minute, %.0f x real time; failed: %v\n",
		t.seeds, t.virtual.Hours(), t.steps/1e6, took.Seconds(), float64(t.seeds)/took.Minutes(),
		t.virtual.Seconds()/took.Seconds(), t.failed)
}
