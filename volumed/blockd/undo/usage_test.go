package undo_test

import (
	"math/rand/v2"
	"testing"
	"time"

	"colloid.net/volumed/blockd/undo"
)

// With whole extents, all packs are full, and the collector frees all that it can.
func TestMeasurePredictsWhatADeletionFrees(t *testing.T) {
	for seed := range uint64(10) {
		random := rand.New(rand.NewPCG(seed, 0))
		v := newVolume(t, 3)
		for id := uint64(2); id <= 5; id++ {
			v.fill('b', random.Int64N(5)*extent, extent)
			v.take(id)
			v.must(v.Zero(random.Int64N(5)*extent, extent))
			v.fill('c', random.Int64N(5)*extent, extent)
		}

		v.reopen()
		for _, i := range random.Perm(5) {
			doomed := uint64(i + 1)
			usage, err := v.Measure(func(id uint64) bool { return id != doomed })
			v.must(err)
			v.must(v.Delete(doomed))
			v.reopen()
			v.collect()

			if left := v.HistorySize(); left != usage.Costs[0].Total() || usage.Size-left < usage.Frees[doomed] {
				t.Fatalf("seed %d: deleting snapshot %d leaves %d bytes, after the prediction %+v", seed, doomed, left, usage)
			}
		}
	}
}

func TestSharedDataCountsForNoSingleSnapshot(t *testing.T) {
	v := newVolume(t, 2)
	v.fill('b', 2*extent, extent)
	v.fill('b', 0, block)
	v.take(2)
	v.fill('c', 0, 3*block)
	v.must(v.Zero(extent, 2*extent))

	usage, err := v.Measure(func(uint64) bool { return true })
	v.must(err)

	want := undo.Cost{Records: 4 * block, Pinned: 3 * extent, Discarded: 2 * extent, Largest: 2}
	if usage.Frees[1] != block || usage.Frees[2] != extent+block || usage.Costs[0] != want {
		t.Errorf("the usage is %+v", usage)
	}
}

func TestLostSectorsThatOnlyTheHistoryUsesAreRewritten(t *testing.T) {
	v := newVolume(t, 2)
	v.fill('b', 0, 2*block)
	v.must(v.Zero(extent, extent))
	opened := v.reader(1)

	const inPresentData = 9 * block
	y := v.device.layout
	for _, sector := range []int64{
		extent, inPresentData, y.PackOffset(0), y.HeaderOffset(7), y.RootOffset(0) + block, y.UsedOffset(0), y.SlotOffset(0),
	} {
		v.device.damaged[sector] = true
		v.must(v.RewriteLost(sector / extent))
	}
	if len(v.device.damaged) != 1 || !v.device.damaged[inPresentData] {
		t.Fatalf("the sectors at %v are damaged", v.device.damaged)
	}

	check := func(r *undo.Reader) {
		for _, lost := range []int64{0, extent} {
			v.want(r.Read(make([]byte, block), lost), undo.ErrLostBlock)
			v.expect(r.Read, 'a', lost+block, 2*block)
		}
	}

	v.fill('b', 2*block, block)
	check(opened)
	v.reopen()
	check(v.reader(1))
	v.expect(v.Read, 'b', 0, 3*block)
}

func TestARollbackDoesWithoutOnlyTheWaivedBlocks(t *testing.T) {
	v := newVolume(t, 1)
	v.device.damaged[0] = true
	v.fill('b', 0, 3*block)
	v.must(v.Waive(1, 1))

	v.device.damaged[v.device.layout.PackOffset(0)+block] = true
	_, err := v.Verify(1)
	v.want(err, undo.ErrLostBlock)

	v.must(v.Waive(1, 2))
	v.reopen()
	v.rollBack(1, &undo.Snapshot{ID: 2})
	v.expect(v.Read, 0, 0, 2*block)
	v.expect(v.Read, 'a', 2*block, extent-2*block)
}

func TestAnImportReplacesARollbackThatCannotFinish(t *testing.T) {
	v := newVolume(t, 2)
	v.fill('b', 0, 2*extent)
	v.must(v.BeginRollback(undo.Intent{Target: 1}, &undo.Snapshot{ID: 2}))
	v.device.damaged[v.device.layout.PackOffset(1)] = true
	v.want(v.FinishRollback(), undo.ErrLostBlock)

	v.must(v.BeginImport(7, &undo.Snapshot{ID: 3}))
	v.fill('c', 0, 2*extent)
	v.must(v.CommitImport(7, nil))
	v.reopen()
	v.expect(v.Read, 'c', 0, 2*extent)
	v.expect(v.reader(2).Read, 'b', 0, 2*extent)
}

func TestConfirmingAnIdleSnapshotWritesOnceAnHour(t *testing.T) {
	v := newVolume(t, 1)
	v.limit("ninety minutes", 0, 2*sectorSize, func() {
		for minute := range int64(90) {
			v.must(v.Confirm(1, minute*int64(time.Minute)))
		}
	})

	v.reopen()
	if until := time.Duration(v.State().Snapshots[0].Until); until != time.Hour {
		t.Errorf("the snapshot is confirmed for %v", until)
	}
}
