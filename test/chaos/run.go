// Package chaos injects faults into disposable clusters under traffic, checks invariants and signs a report. All faults
// come from outside: the binaries under test have no hooks for them.
package chaos

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// ClusterName is the prefix of the scenarios' cluster directories.
const ClusterName = "colloid-chaos"

// Scenario is one fault and the invariant that must survive it.
type Scenario struct {
	Name      string `json:"scenario"`
	Fault     string `json:"fault"`
	Invariant string `json:"invariant"`
	play      func(*run)
}

// Select returns the named scenarios, or all if there is no name.
func Select(names ...string) (selected []Scenario, err error) {
	if len(names) == 0 {
		return Scenarios, nil
	}

	for _, name := range names {
		i := slices.IndexFunc(Scenarios, func(s Scenario) bool { return s.Name == name })
		if i < 0 {
			return nil, fmt.Errorf(`unknown scenario %q; see "colloid-lab chaos list"`, name)
		}
		selected = append(selected, Scenarios[i])
	}

	return selected, nil
}

// Options configure a run. All fields but Seed are required.
type Options struct {
	Binaries string        // directory with cluster.Appliance, hello and misbehave
	Timeout  time.Duration // for each wait; 0 means no limit
	Seed     uint64        // selects the faults of the randomized scenarios
	Log      func(format string, arguments ...any)
}

// run is the state of one scenario. As with testing.T, methods that abort must be called on the scenario's goroutine.
type run struct {
	*cluster.Cluster
	Options
	ctx      context.Context
	result   Result
	faulted  time.Time // of the latest fault or repair
	cleanup  []func()
	replaced *cluster.Cell // under random faults, the owner whose volume must fail over; or nil
	overlap  *overlap      // the second fault of the current round, or nil
}

// Run plays the scenario on a new cluster and removes the cluster afterwards.
func (s Scenario) Run(ctx context.Context, options Options) Result {
	if options.Timeout == 0 {
		options.Timeout = 100 * 365 * 24 * time.Hour
	}

	r := &run{Options: options, ctx: ctx, result: Result{Scenario: s, Verdict: Pass, Measurements: map[string]int64{}}}
	began := time.Now()
	var player sync.WaitGroup

	player.Go(func() {
		s.play(r)
		r.must(expect(len(r.result.Checks) > 0, "the scenario checked nothing"))
		r.result.Measurements["duration_ms"] = time.Since(began).Milliseconds()
	})

	player.Wait()
	for _, undo := range slices.Backward(r.cleanup) {
		undo()
	}

	return r.result
}

// abort stops the scenario. A skip does not hide an earlier failure.
func (r *run) abort(verdict Verdict, reason string) {
	if r.ctx.Err() != nil {
		verdict, reason = Skip, "interrupted"
	}
	if r.result.Verdict != Fail {
		r.result.Verdict = verdict
	}
	r.result.Reason = reason
	runtime.Goexit()
}

// need skips the scenario unless a prerequisite is present.
func (r *run) need(present bool, prerequisite string) {
	if !present {
		r.abort(Skip, "needs "+prerequisite)
	}
}

// must aborts the scenario if one of its steps failed.
func (r *run) must(errs ...error) {
	if err := errors.Join(append(errs, r.ctx.Err())...); errors.Is(err, errors.ErrUnsupported) {
		r.abort(Skip, err.Error())
	} else if err != nil {
		r.abort(Fail, err.Error())
	}
}

// A condition returns nil if it holds now, or else describes the actual state.
type condition func() error

func expect(ok bool, format string, arguments ...any) error {
	if ok {
		return nil
	}
	return fmt.Errorf(format, arguments...)
}

// poll waits until all conditions hold, and returns the last error on timeout.
func (r *run) poll(conditions ...condition) (err error) {
	for deadline := time.Now().Add(r.Timeout); ; {
		began := time.Now()
		failed := slices.ContainsFunc(conditions, func(c condition) bool { err = c(); return err != nil })
		if !failed || time.Now().After(deadline) {
			return err
		}
		r.sleep(min(100*time.Millisecond+3*time.Since(began), time.Second)) // leave most of the CPU to the cells
	}
}

func (r *run) sleep(duration time.Duration) {
	select {
	case <-r.ctx.Done():
		r.must()
	case <-time.After(duration):
	}
}

// await waits for a state that the next step needs.
func (r *run) await(conditions ...condition) { r.must(r.poll(conditions...)) }

// check records one part of the invariant. The scenario continues after a violation.
func (r *run) check(name string, errs ...error) {
	r.must()
	check := Check{Name: name, Verdict: Pass}
	if err := errors.Join(errs...); err != nil {
		check.Verdict, check.Detail, r.result.Verdict = Fail, err.Error(), Fail
	}
	r.Log("%s: %s %s", check.Verdict, name, check.Detail)
	r.result.Checks = append(r.result.Checks, check)
}

// eventually checks that the conditions hold before the timeout.
func (r *run) eventually(name string, conditions ...condition) { r.check(name, r.poll(conditions...)) }

// inject causes or repairs a fault, and starts the clock for elapsed.
func (r *run) inject(what string, fault func() error) {
	r.Log("%s", what)
	r.faulted = time.Now()
	r.must(fault())
}

// elapsed records the time since the last call of inject.
func (r *run) elapsed(name string) {
	r.result.Measurements[name+"_ms"] = time.Since(r.faulted).Milliseconds()
}

// programs are the workloads' binaries.
var programs = []string{"hello", "misbehave"}

// start starts the scenario's cluster.
func (r *run) start(options cluster.Options) {
	r.need(testenv.Has(testenv.Containers), "root")
	options.Name, options.Binaries, options.Programs = ClusterName, r.Binaries, programs
	options.Named, options.Labeled = true, true
	c, err := cluster.Start(r.ctx, options)
	r.need(!errors.Is(err, syscall.EPERM), "permission to create network namespaces")
	if err == nil {
		r.Cluster, r.cleanup = c, append(r.cleanup, r.stop)
	}

	r.must(err)
}

func (r *run) stop() {
	if r.result.Verdict == Fail {
		for _, cell := range r.Cells {
			status, _ := cell.Run(r.ctx, "status")
			r.Log("status and log of %s:\n%s\n%s", cell.Name, status.Output, cell.LogTail(6000))
		}
	}

	err := r.Close()
	r.checkCleanup(r.Directory, err)
}

// checkCleanup fails the scenario if closing its cluster has returned an error or left something behind.
func (r *run) checkCleanup(directory string, err error) {
	if left := cluster.Leftovers(directory); err != nil || len(left) > 0 {
		r.result.Verdict = Fail
		r.result.Reason = strings.TrimSpace(fmt.Sprintf("%s\ncleanup left %v: %v", r.result.Reason, left, err))
	}
}
