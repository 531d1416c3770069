package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/e2e/cluster"
)

// several holds workloads with one, two and three replicas, each on a different port.
func (f *fixture) several() (file string, ports map[string]int) {
	f.t.Helper()
	ports = map[string]int{}
	var text strings.Builder
	for i := range 3 {
		name := fmt.Sprintf("copies%d", i+1)
		ports[name] = portWish + 1 + i
		fmt.Fprintf(&text, "spread %s {\n\tprocess %s\n\treplicas %d\n\tport %d\n\thealth http %d /healthz interval=200ms\n}\n",
			name, f.Program("hello"), i+1, ports[name], ports[name])
	}
	file = filepath.Join(f.t.TempDir(), "several.colloid")
	if err := os.WriteFile(file, []byte(text.String()), 0o600); err != nil {
		f.t.Fatal(err)
	}
	return file, ports
}

// copies maps the PID of each hello process that listens on port to its cell number. They are read from the
// machine, so that both sides of a partition are seen.
func (f *fixture) copies(port int) map[int]int {
	found := map[int]int{}
	for number, cell := range f.Cells {
		for id, environment := range cell.Running("hello") {
			if slices.Contains(environment, fmt.Sprintf("PORT=%d", port)) {
				found[id] = number
			}
		}
	}
	return found
}

// A short partition restarts nothing. After a long one, surplus instances stop only once enough others are ready.
// Covers: F66.
func TestPartitionAndHeal(t *testing.T) {
	t.Parallel()
	needRoot(t, "cuts the link of a cell")
	times := []time.Duration{5 * time.Second}
	if long() {
		times = append(times, 30*time.Second, 5*time.Minute)
	}
	if text := os.Getenv("COLLOID_E2E_CUTS"); text != "" {
		times = nil
		for _, word := range strings.Split(text, ",") {
			duration, err := time.ParseDuration(word)
			if err != nil {
				t.Fatal(err)
			}
			times = append(times, duration)
		}
	}
	for _, duration := range times {
		t.Run(duration.String(), func(t *testing.T) {
			t.Parallel()
			runPartition(t, duration)
		})
	}
}

func runPartition(t *testing.T, duration time.Duration) {
	f := start(t, 3)
	file, ports := f.several()
	f.run(f.Cells[0], 0, "apply", "-f", file)
	before := map[string]map[int]int{}
	for name, port := range ports {
		wanted := int(name[len(name)-1] - '0')
		f.wait(name, func(ctx context.Context) error { return f.settled(ctx, f.Cells[0], name, wanted) })
		before[name] = f.copies(port)
	}
	// Choose the cell that runs the first workload's only replica.
	victim := 0
	for _, cell := range before["copies1"] {
		victim = cell
	}
	if err := f.Cells[victim].Cut(); err != nil {
		t.Fatal(err)
	}
	// Instances started during the partition are counted at its end.
	time.Sleep(duration)
	during := map[string]map[int]int{}
	for name, port := range ports {
		during[name] = f.copies(port)
	}
	if err := f.Cells[victim].Heal(); err != nil {
		t.Fatal(err)
	}
	healed := time.Now()
	if err := f.WaitConverged(t.Context(), waitTimeout); err != nil {
		t.Fatal(err)
	}
	t.Logf("in sync %v after the link came back", time.Since(healed).Round(10*time.Millisecond))
	witness := f.Cells[(victim+1)%len(f.Cells)]
	least := f.watchSettling(witness, ports)
	rows := []string{"workload  before                during                after                 kept started fewest"}
	for _, name := range []string{"copies1", "copies2", "copies3"} {
		wanted := int(name[len(name)-1] - '0')
		after := f.copies(ports[name])
		kept := 0
		for id := range before[name] {
			if _, ok := after[id]; ok {
				kept++
			}
		}
		started := 0
		for id := range union(during[name], after) {
			if _, ok := before[name][id]; !ok {
				started++
			}
		}
		rows = append(rows, fmt.Sprintf("%-9s %-21s %-21s %-21s %d/%d  %d       %d", name, describe(before[name]),
			describe(during[name]), describe(after), kept, wanted, started, least[name]))
		if len(after) != wanted {
			t.Errorf("%s: %d instances afterwards, want %d", name, len(after), wanted)
		}
		for id, cell := range before[name] {
			if _, ok := during[name][id]; !ok && cell != victim {
				t.Errorf("%s: the cut stopped process %d on a cell that was not cut off", name, id)
			}
		}
		if least[name] < wanted {
			t.Errorf("%s: only %d instances ran at a moment after the link came back, want %d", name, least[name], wanted)
		}
		// Every stopped instance must have a replacement that was started because of the partition.
		if kept+started < wanted || len(before[name])-kept > started {
			t.Errorf("%s: %d of %d kept, %d started", name, kept, wanted, started)
		}
		if duration <= 5*time.Second && (kept != wanted || started > 1) {
			t.Errorf("%s: a short cut moved instances: %d of %d kept, %d started", name, kept, wanted, started)
		}
	}
	t.Logf("cell-%d cut off for %v:\n%s", victim+1, duration, strings.Join(rows, "\n"))
}

// settled checks that a workload has exactly the given number of instances, all ready and placed.
func (f *fixture) settled(ctx context.Context, cell *cluster.Cell, name string, wanted int) error {
	status, err := cell.Status(ctx)
	if err != nil {
		return err
	}
	for _, w := range status.Workloads {
		if w.Key != "spread."+name {
			continue
		}
		for _, i := range w.Instances {
			if i.State != "ready" || !i.Placed {
				return fmt.Errorf("%s on %s is %s, placed %v", name, i.Cell, i.State, i.Placed)
			}
		}
		if len(w.Instances) != wanted {
			return fmt.Errorf("%s has %d instances, want %d", name, len(w.Instances), wanted)
		}
		return nil
	}
	return fmt.Errorf("%s is not known", name)
}

// watchSettling waits until all workloads have been stable for three seconds. It returns the minimum number of
// responding instances seen for each.
func (f *fixture) watchSettling(from *cluster.Cell, ports map[string]int) map[string]int {
	f.t.Helper()
	least := map[string]int{}
	var stableSince time.Time
	f.wait("the workloads to settle", func(ctx context.Context) error {
		for name, port := range ports {
			answer := 0
			for _, cell := range f.Cells {
				if _, err := f.Get(ctx, fmt.Sprintf("http://%s:%d/", cell.Address, port)); err == nil {
					answer++
				}
			}
			if fewest, seen := least[name]; !seen || answer < fewest {
				least[name] = answer
			}
		}
		for name := range ports {
			if err := f.settled(ctx, from, name, int(name[len(name)-1]-'0')); err != nil {
				stableSince = time.Time{}
				return err
			}
		}
		if stableSince.IsZero() {
			stableSince = time.Now()
		}
		if time.Since(stableSince) < 3*time.Second {
			return fmt.Errorf("stable for only %v", time.Since(stableSince))
		}
		return nil
	})
	return least
}

func union(a, b map[int]int) map[int]int {
	all := map[int]int{}
	for _, m := range []map[int]int{a, b} {
		for id, cell := range m {
			all[id] = cell
		}
	}
	return all
}

// describe lists processes as "CELL:PID".
func describe(copies map[int]int) string {
	var words []string
	for id, cell := range copies {
		words = append(words, fmt.Sprintf("%d:%d", cell+1, id))
	}
	slices.Sort(words)
	return strings.Join(words, " ")
}
