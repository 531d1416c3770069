package undo_test

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/volumed/blockd/undo"
	"colloid.net/volumed/blockd/undo/undotest"
)

var (
	firstSeed = flag.Uint64("seed", 1, "first seed of the random runs")
	seedCount = flag.Int("seeds", 0, "number of seeds; 0 selects a number by test tier")
)

// trial is a device under a random workload. Every operation lets other tasks run first.
type trial struct {
	*memory
	workload *undotest.Workload
	random   *rand.Rand
	counts   map[string]int

	checksPrefixes bool
	states         []*memory // after each change
	flushed        int       // the last durable state
	rescues        uint64
}

func newTrial(seed uint64, counts map[string]int) *trial {
	random := rand.New(rand.NewPCG(seed, 0))
	layout := undo.Layout{BlockSize: 512 << random.IntN(2), ExtentSize: 2048 << random.IntN(2), SnapshotsMax: 5}

	// The data lies on both sides of a boundary between two pages of the bitmaps.
	boundary := 4096 * layout.ExtentSize
	layout.HistoryStart = 2 * boundary
	layout.HistoryEnd = 3 * boundary
	data := undo.Range{Offset: boundary - layout.ExtentSize, Length: (1 + random.Int64N(4)) * layout.ExtentSize}

	t := &trial{memory: newMemory(layout), random: random, counts: counts}
	t.states = []*memory{t.clone()}
	t.workload = undotest.New(layout, data, random, counts)
	t.workload.Attach(t, 0)
	return t
}

func (t *trial) Read(p []byte, offset int64) error {
	t.workload.Stall()
	err := t.memory.Read(p, offset)
	t.workload.Stall()
	return err
}

func (t *trial) Write(p []byte, offset int64) error {
	return t.change(func() error { return t.memory.Write(p, offset) })
}

func (t *trial) Zero(offset, length int64) error {
	return t.change(func() error { return t.memory.Zero(offset, length) })
}

func (t *trial) change(apply func() error) error {
	t.workload.Yield()
	if err := apply(); err != nil {
		return err
	}

	t.states = append(t.states, t.clone())
	if t.checksPrefixes {
		t.counts["prefixes"]++
		t.workload.CheckCopy(t.clone())
	}
	return nil
}

func (t *trial) Flush() error {
	covered := len(t.states) - 1
	t.workload.Stall()
	t.flushed = max(t.flushed, covered)
	return nil
}

func (t *trial) NextData(offset int64) (int64, error) { return t.states[t.flushed].NextData(offset) }

func (t *trial) restart() { t.workload.Attach(t, t.rescues) }

func (t *trial) cutPower() {
	t.workload.PowerCut()
	last := t.flushed + t.random.IntN(len(t.states)-t.flushed)
	t.states = t.states[:last+1]
	t.memory = t.states[last].clone()
	t.restart()
}

func (t *trial) fillDisk() { t.capacity = max(1, len(t.extents)-t.random.IntN(3)) }

func (t *trial) heal() {
	t.capacity = 0
	maps.DeleteFunc(t.damaged, func(_ int64, isPermanent bool) bool { return !isPermanent })
}

// rescue takes each extent from one of a few instants, as an interrupted copy does.
func (t *trial) rescue() {
	recent := t.states[max(0, len(t.states)-200):]
	sources := []*memory{t.memory, recent[t.random.IntN(len(recent))], recent[0]}
	all := extents{}
	for _, source := range sources {
		maps.Copy(all, source.extents)
	}

	t.memory = newMemory(t.layout)
	for _, start := range slices.Sorted(maps.Keys(all)) {
		if data := sources[t.random.IntN(len(sources))].extents[start]; data != nil {
			t.extents[start] = data
		}
	}

	t.states = []*memory{t.clone()}
	t.flushed = 0
	t.rescues++
	t.workload.Rescue(func(p []byte, offset int64) error {
		for i := 0; i < len(p); i += sectorSize {
			t.memory.Read(p[i:][:sectorSize], offset+int64(i))
		}
		return nil
	})
	t.restart()
}

func (t *trial) damageSectors() {
	t.workload.HasDamage = true
	for _, start := range slices.Sorted(maps.Keys(t.extents)) {
		isSecondCopy := start == t.layout.RootOffset(1) || start == t.layout.UsedOffset(1)
		if t.random.IntN(4) == 0 && (!isSecondCopy || t.workload.HasLostCopies) {
			sector := start + t.random.Int64N(4)*sectorSize
			t.damaged[sector] = t.damaged[sector] || t.random.IntN(3) > 0
		}
	}
}

func (t *trial) loseCopies() {
	t.workload.HasDamage = true
	t.workload.HasLostCopies = true
	offsetOf := []func(int) int64{t.layout.RootOffset, t.layout.UsedOffset}[t.random.IntN(2)]
	t.damaged[offsetOf(0)] = true
	t.damaged[offsetOf(1)] = true
	t.restart()
}

func (t *trial) run(faults []func(*trial)) error {
	w := t.workload
	defer w.Stop()

	faults = append(faults, (*trial).restart, (*trial).cutPower, (*trial).heal)
	for range 12 {
		for range t.random.IntN(24_000) >> t.random.IntN(2) {
			w.Step()
		}
		if w.Err() != nil {
			return w.Err()
		}
		faults[t.random.IntN(len(faults))](t)
	}

	t.heal()
	for steps := 0; !w.End() && w.Err() == nil; steps++ {
		if w.IsStuck() {
			t.counts["stuck rollbacks"]++
			return nil
		}
		if steps > 1_000_000 {
			return errors.New("the workload hangs")
		}
		w.Step()
	}

	if leaks := t.leaks(); w.Err() == nil && len(leaks) > 0 {
		return fmt.Errorf("without data or snapshots, the extents at %v are allocated", leaks)
	}
	return w.Err()
}

// runTrials checks every prefix in one run of ten. The other runs are much faster, and find the rare interleavings.
func runTrials(t *testing.T, covers []string, faults ...func(*trial)) {
	seeds := testenv.Seeds(40)
	if testenv.IsSoak() {
		seeds = 2000
	}
	seeds = cmp.Or(*seedCount, seeds)

	counts := map[string]int{}
	for seed := *firstSeed; seed < *firstSeed+uint64(seeds); seed++ {
		trial := newTrial(seed, counts)
		trial.checksPrefixes = seed%10 == 1
		trial.workload.HasImports = slices.Contains(covers, "committed imports")
		if err := trial.run(faults); err != nil {
			t.Fatalf("-seed %d: %v", seed, err)
		}
	}

	t.Log(counts)
	for _, name := range append(covers, "prefixes", "rollbacks", "moved packs", "differences") {
		if counts[name] == 0 && seeds >= 40 {
			t.Errorf("the runs had no %s", name)
		}
	}
}

func TestEveryPrefixIsValid(t *testing.T) { runTrials(t, []string{"resumed rollbacks"}) }

func TestEveryPrefixIsValidOnAFullDisk(t *testing.T) {
	testenv.Full(t)
	runTrials(t, []string{"refusals for lack of space"}, (*trial).fillDisk, (*trial).fillDisk)
}

func TestEveryPrefixOfAnImportIsValid(t *testing.T) {
	runTrials(t, []string{"committed imports", "reverted imports"}, (*trial).fillDisk)
}

func TestOnlySnapshotsFromAfterARescueAreTrusted(t *testing.T) {
	testenv.Full(t)
	runTrials(t, []string{"untrusted snapshots"}, (*trial).rescue)
}

func TestDamageNeverYieldsWrongDataOrFailsAWrite(t *testing.T) {
	testenv.Full(t)
	runTrials(t, []string{"unreadable sectors", "untrusted snapshots"}, (*trial).damageSectors, (*trial).damageSectors)
}

func TestAllFaultsTogether(t *testing.T) {
	runTrials(t, nil, (*trial).fillDisk, (*trial).rescue, (*trial).damageSectors, (*trial).loseCopies)
}
