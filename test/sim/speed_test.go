package sim

import (
	"context"
	"errors"
	"fmt"
	"math"
	"runtime"
	"runtime/pprof"
	"syscall"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// BenchmarkSim50 reports simulated seconds per CPU second for 50 cells with a write every five minutes.
func BenchmarkSim50(b *testing.B) {
	w := New(Options{Seed: 1, Cells: 50})
	if err := w.Form(time.Minute); err != nil {
		b.Fatal(err)
	}
	if err := w.Run(time.Minute); err != nil {
		b.Fatal(err)
	}

	begin, used := w.now, cpu()
	for b.Loop() {
		w.Node(int(w.random.Uint32()%50)).Set("spread.web", Spec(10, "/bin/a"), api.ExpectAny, nil)
		if err := w.Run(5 * time.Minute); err != nil {
			b.Fatal(err)
		}
	}

	speedup := (w.now - begin).Seconds() / (cpu() - used).Seconds()
	b.ReportMetric(speedup, "x")
	fmt.Printf("BENCH sim50_speedup_x %.0f\n", speedup)
}

// An idle cell's work must not grow with the cluster. The test counts calls, allocations and scanned members, which do
// not depend on the machine.
// Covers: F60.
func TestQuietCellsDoLittle(t *testing.T) {
	testenv.Full(t)
	const cells, virtual = 30, 5 * time.Minute
	w := form(t, Options{Seed: 1, Cells: cells})
	run(t, w, 2*time.Minute)

	looked := func() (n uint64) {
		for _, n2 := range w.Nodes() {
			n += n2.cell.Traversal().Looked
		}
		return n
	}

	var before, after runtime.MemStats
	steps, looks := w.Steps, looked()
	runtime.ReadMemStats(&before)
	run(t, w, virtual)
	runtime.ReadMemStats(&after)
	each := virtual.Seconds() * cells
	calls := float64(w.Steps-steps) / each
	objects := float64(after.Mallocs-before.Mallocs) / each
	size := float64(after.TotalAlloc-before.TotalAlloc) / each
	searches := float64(looked()-looks) / each * 60 / cells
	t.Logf("per cell and second: called %.1f times, %.1f objects of %.0f bytes in all; per minute %.2f member list scans",
		calls, objects, size, searches)

	// Most of the objects belong to the periodic check of the alarms.
	if calls > 7 || objects > 32 || size > 4096 || searches > 1.5 {
		t.Error("more than a quiet cell should do: 7 calls, 32 objects, 4096 bytes per second, 1.5 searches per minute")
	}
}

// cpu returns the CPU time that this process has used.
func cpu() time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		panic(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// BenchmarkIdleApplications runs three cells with twenty idle applications for a minute. The simulated helpers cost more than meshd,
// so read meshd's share from a CPU profile.
func BenchmarkIdleApplications(b *testing.B) {
	w := New(Options{Seed: 1, Cells: 3, Synchronous: true})
	if err := errors.Join(w.Form(time.Minute), w.Run(5*time.Second)); err != nil {
		b.Fatal(err)
	}

	const file = `stateful app%[1]d-db { image example.com/db:1; replication sync; volume data /data }
		spread app%[1]d-web { image example.com/web:1 }`
	for i := range 20 {
		definitions, err := workload.Parse("test", fmt.Appendf(nil, file, i))
		if err != nil {
			b.Fatal(err)
		}

		for _, d := range definitions {
			d.Spec.Project = fmt.Sprint("app", i)
			value, _ := workload.Encode(d.Spec) // Parse has checked it
			w.Node(0).Set(d.Key(), value, api.ExpectAny, nil)
		}
	}

	if err := w.Run(time.Minute); err != nil || len(w.started) != 40 {
		b.Fatalf("%d of 40 services have started: %v", len(w.started), err)
	}
	for _, n := range w.nodes {
		for _, r := range n.blockd.replicas {
			if r.mount != nil {
				r.mount.written, r.mount.next = 0, math.MaxInt64 // no further writes
			}
		}
	}

	pprof.Do(b.Context(), pprof.Labels("phase", "idle"), func(context.Context) {
		for b.Loop() {
			if err := w.Run(time.Minute); err != nil {
				b.Fatal(err)
			}
		}
	})
}
