package e2e

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// instances lists the processes of hello in the whole cluster as "CELL PID", sorted.
func (f *fixture) instances() []string {
	var all []string
	for _, cell := range f.Cells {
		for id := range cell.Running("hello") {
			all = append(all, fmt.Sprintf("%s %d", cell.Name, id))
		}
	}
	slices.Sort(all)
	return all
}

// hammer sends requests to each of the cells' instances, without retries.
func (f *fixture) hammer(cells []*cluster.Cell) (stop func(what string)) {
	var loads []*cluster.Load
	for _, cell := range cells {
		url := f.url(cell)
		loads = append(loads, f.StartLoad(f.t.Context(), 5*time.Millisecond, func() []string { return []string{url} }))
	}

	return func(what string) {
		f.t.Helper()
		for i, load := range loads {
			result := load.Stop()
			if result.Errors > 0 || result.Requests < 50 {
				f.t.Errorf("%s: %d of %d requests to %s failed, last with %v", what, result.Errors, result.Requests,
					cells[i].Name, result.LastError)
			}
			f.t.Logf("%s: %d requests to %s, %d failed, longest %v", what, result.Requests, cells[i].Name, result.Errors,
				result.Longest.Round(time.Millisecond))
		}
	}
}

func endProgram(t *testing.T, cell *cluster.Cell, program string, signal unix.Signal) {
	t.Helper()
	if n, err := cell.SignalProgram(program, signal); err != nil || n != 1 {
		t.Fatalf("signalled %d processes %s of %s, %v", n, program, cell.Name, err)
	}

	if program == "colloid" {
		if err := cell.Relaunch(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}

func active(ctx context.Context, cells []*cluster.Cell) error {
	for _, cell := range cells {
		status, err := cell.Status(ctx)
		if err != nil {
			return err
		}
		if status.Cell.State != "active" {
			return fmt.Errorf("%s is %s", cell.Name, status.Cell.State)
		}

		for _, helper := range status.Cell.Helpers {
			if !helper.Connected && (helper.Name == "runnerd" || helper.Name == "volumed") { // the others are not installed
				return fmt.Errorf("%s of %s is not connected", helper.Name, cell.Name)
			}
		}
	}

	return nil
}

// Killing daemons and shims at random never stops or duplicates a workload.
// Covers: F134.
func TestRandomDeathsOfDaemons(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := start(t, 3)
	duration := 12 * time.Second
	if long() {
		duration = 10 * time.Minute
	}

	f.run(f.Cells[0], 0, "apply", "-f", f.config(3, "restart always"))
	f.answers(f.Cells[0], 3)
	before := f.instances()
	stop := f.hammer(f.Cells)
	random := rand.New(rand.NewPCG(1, 2))

	deaths := map[string]int{}
	for began := time.Now(); time.Since(began) < duration; {
		cell := f.Cells[random.IntN(len(f.Cells))]
		program := []string{"meshd", "runnerd", "colloid", "shim"}[random.IntN(4)]
		if program == "shim" {
			deaths[program] += cell.KillShims()
		} else if n, err := cell.KillProgram(program); err != nil {
			t.Fatal(err)
		} else if n == 1 {
			deaths[program]++
			if program == "colloid" {
				if err := cell.Relaunch(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
		}

		time.Sleep(time.Duration(random.IntN(700)) * time.Millisecond)
		same(t, fmt.Sprintf("processes after the death of %s on %s", program, cell.Name), before, f.instances())
	}

	t.Logf("deaths: %v", deaths)
	f.wait("the cells to be active", func(ctx context.Context) error { return active(ctx, f.Cells) })
	if err := f.WaitConverged(t.Context(), waitTimeout); err != nil {
		t.Fatal(err)
	}

	f.answers(f.Cells[0], 3)
	stop("random deaths")
	same(t, "processes at the end", before, f.instances())
}

// A daemon that exits with status 2 is restarted without affecting workloads, and status shows the count and crash
// output.
// Covers: F134.
func TestPanicsAreCrashes(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := start(t, 2)
	first := f.Cells[0]
	f.run(first, 0, "apply", "-f", f.config(2, "restart always"))
	f.answers(first, 2)

	before := f.instances()
	for n, program := range []string{"runnerd", "meshd", "runnerd", "runnerd"} {
		signal := unix.SIGABRT
		if program == "meshd" {
			signal = unix.SIGQUIT
		}

		endProgram(t, first, program, signal)
		f.wait("its end", func(context.Context) error {
			if ends := strings.Count(first.LogTail(1<<20), `status="exit status 2" restart_in`); ends != n+1 {
				return fmt.Errorf("%d ends with status 2", ends)
			}
			return nil
		})

		f.wait("the cell to be active", func(ctx context.Context) error { return active(ctx, f.Cells) })
		if err := f.WaitConverged(t.Context(), waitTimeout); err != nil {
			t.Fatal(err)
		}
	}

	same(t, "processes after panics", before, f.instances())
	f.wait("the alarm", func(ctx context.Context) error {
		result, err := first.Run(ctx, "status")
		const want = "runnerd exited 3 times within 10m0s and was restarted; last error: exit status 2: SIGABRT: abort"
		if err == nil && (result.Exit != 3 || !strings.Contains(result.Output, want)) {
			err = fmt.Errorf("exit %d: %s", result.Exit, result.Output)
		}
		return err
	})
}

// The cells then restart in any order and must form one cluster with the same configuration.
// Covers: F4.
func TestBootstrapCellDiesAfterFirstJoin(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := start(t, 3)
	firstCell := f.Cells[0]
	if err := firstCell.Kill(); err != nil {
		t.Fatal(err)
	}

	f.run(f.Cells[1], 0, "apply", "-f", f.config(2, ""))
	for _, cell := range f.Cells[1:] {
		if err := cell.Kill(); err != nil {
			t.Fatal(err)
		}
	}

	// Started alone, the first cell must look for its peers rather than bootstrap again.
	for _, cell := range f.Cells {
		if err := cell.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(500 * time.Millisecond)
	}

	if err := f.WaitConverged(t.Context(), waitTimeout); err != nil {
		t.Fatal(err)
	}

	f.answers(firstCell, 2)
	var clusters []string
	for _, cell := range f.Cells {
		status, err := cell.Status(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		clusters = append(clusters, status.Cell.Cluster)
	}

	if len(slices.Compact(clusters)) != 1 {
		t.Errorf("clusters %v", clusters)
	}
}

func TestApplyWaitsForARestartedCell(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := start(t, 2)
	restarted, peer := f.Cells[1], f.Cells[0]

	peer.Pause()
	endProgram(t, restarted, "meshd", unix.SIGKILL)
	f.wait("the restart", func(ctx context.Context) error {
		status, err := restarted.Status(ctx)
		if err == nil && status.Cell.Authoritative {
			err = fmt.Errorf("the cell is %s", status.Cell.State)
		}
		return err
	})

	time.AfterFunc(time.Second, peer.Resume)
	f.run(restarted, 0, "apply", "-f", f.config(1, ""))
}
