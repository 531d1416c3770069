package e2e

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// TestBenchmarkIdleCell prints the CPU use of a cell that runs three idle containers, in a cluster of three with the
// cluster network. It is part of "make bench-scale".
func TestBenchmarkIdleCell(t *testing.T) {
	testenv.Suite(t, "bench-scale")
	testenv.Admit(t, testenv.Exclusive)
	const settle, period = 15 * time.Second, 30 * time.Second

	var options cluster.Options
	options.AllowSyncVolumes()
	n := startNetworked(t, options, nil)
	for _, name := range []string{"a", "b", "c"} {
		n.deploy(fmt.Sprintf("spread %s { image %s; replicas 3 }", name, n.in("idle:1")))
	}

	n.await(n.Cells[0], "nine containers", func(s *api.Status) bool {
		ready := 0
		for _, w := range s.Workloads {
			ready += w.Ready
		}
		return ready == 9
	})

	time.Sleep(settle)
	before := usageByProgram(processesOf(n.Cells))
	time.Sleep(period)
	after := usageByProgram(processesOf(n.Cells))

	cellSeconds := period.Seconds() * float64(len(n.Cells))
	total := 0.0
	for _, program := range slices.Sorted(maps.Keys(after)) {
		percent := 100 * (after[program].cpu - before[program].cpu).Seconds() / cellSeconds
		wakeups := float64(after[program].wakeups-before[program].wakeups) / cellSeconds
		t.Logf("%-16s %.3f %% of a core, %.0f wake-ups a second", program, percent, wakeups)
		total += percent
	}

	fmt.Printf("BENCH idle_cell_cpu_pct %.2f\n", total)
}

type programUsage struct {
	cpu     time.Duration
	wakeups int
}

func processesOf(cells []*cluster.Cell) (pids []int) {
	for _, cell := range cells {
		pids = append(pids, cell.Processes()...)
	}
	return pids
}

// usageByProgram sums the scheduler's statistics over all threads of the processes.
func usageByProgram(pids []int) map[string]programUsage { return usageSince(nil, pids) }

// usageSince is like usageByProgram, but subtracts an earlier result of usageByThread. Threads that have exited do not count.
func usageSince(before map[thread]programUsage, pids []int) map[string]programUsage {
	usage := map[string]programUsage{}
	for thread, now := range usageByThread(pids) {
		sum := usage[thread.program]
		sum.cpu += now.cpu - before[thread].cpu
		sum.wakeups += now.wakeups - before[thread].wakeups
		usage[thread.program] = sum
	}
	return usage
}

type thread struct{ program, path string }

func usageByThread(pids []int) map[thread]programUsage {
	usage := map[thread]programUsage{}
	for _, pid := range pids {
		binary, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))
		program := filepath.Base(binary)
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*", pid))

		for _, path := range threads {
			// A thread that has exited counts as zero.
			var running time.Duration
			text, _ := os.ReadFile(path + "/schedstat")
			fmt.Sscan(string(text), &running)

			var wakeups int
			text, _ = os.ReadFile(path + "/status")
			_, count, _ := strings.Cut(string(text), "\nvoluntary_ctxt_switches:")
			fmt.Sscan(count, &wakeups)

			usage[thread{program, path}] = programUsage{cpu: running, wakeups: wakeups}
		}
	}

	return usage
}
