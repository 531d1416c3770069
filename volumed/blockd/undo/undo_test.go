package undo_test

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	"colloid.net/volumed/blockd/undo"
)

const (
	block  = 4096
	extent = 64 * block
)

// volume is a Log with the layout that blockd uses.
type volume struct {
	*undo.Log
	t      *testing.T
	device *memory
	rescue uint64
}

// newVolume returns a volume whose first extents are filled with the letter a, as is its snapshot 1.
func newVolume(t *testing.T, extents int64) *volume {
	layout := undo.Layout{BlockSize: block, ExtentSize: extent, HistoryStart: 2 << 40, HistoryEnd: 4 << 40, SnapshotsMax: 250}
	v := &volume{t: t, device: newMemory(layout)}
	if recovery := v.reopen(); recovery != (undo.Recovery{}) {
		t.Fatalf("a new device has needed %+v", recovery)
	}

	v.fill('a', 0, extents*extent)
	v.take(1)
	return v
}

func (v *volume) want(err, want error) {
	v.t.Helper()
	if !errors.Is(err, want) {
		v.t.Fatalf("got the error %v, want %v", err, want)
	}
}

func (v *volume) must(err error) {
	v.t.Helper()
	v.want(err, nil)
}

func (v *volume) reopen() undo.Recovery {
	v.t.Helper()
	log, recovery, err := undo.Open(undo.Config{Device: v.device, Layout: v.device.layout, Rescue: v.rescue})
	v.must(err)
	v.Log = log
	return recovery
}

func (v *volume) take(id uint64) { v.must(v.Take(undo.Snapshot{ID: id})) }
func (v *volume) collect()       { v.must(v.Collect(func(int64) {})) }
func (v *volume) fillDisk()      { v.device.capacity = 1 }

func (v *volume) fill(letter byte, offset, length int64) {
	v.t.Helper()
	for end := offset + length; offset < end; offset += extent {
		v.must(v.Write(bytes.Repeat([]byte{letter}, int(min(extent, end-offset))), offset))
	}
}

func (v *volume) expect(read func([]byte, int64) error, letter byte, offset, length int64) {
	v.t.Helper()
	data := make([]byte, length)
	v.must(read(data, offset))
	if count := bytes.Count(data, []byte{letter}); count != len(data) {
		v.t.Fatalf("only %d of the %d bytes at %d are %q", count, length, offset, letter)
	}
}

func (v *volume) reader(id uint64) *undo.Reader {
	v.t.Helper()
	r, err := v.OpenReader(id)
	v.must(err)
	v.t.Cleanup(r.Close)
	return r
}

func (v *volume) rollBack(id uint64, undoSnapshot *undo.Snapshot) {
	v.t.Helper()
	v.must(v.BeginRollback(undo.Intent{Target: id}, undoSnapshot))
	v.must(v.FinishRollback())
}

// limit checks the bytes that some work reads and writes.
func (v *volume) limit(what string, read, written int64, work func()) {
	v.t.Helper()
	v.device.read, v.device.written = 0, 0
	work()
	if v.device.read > read || v.device.written > written {
		v.t.Errorf("%s reads %d bytes and writes %d, want at most %d and %d", what, v.device.read, v.device.written, read, written)
	}
}

func TestCostsFollowTheChangesAndNotTheData(t *testing.T) {
	v := newVolume(t, 100)
	flushes := v.device.flushes
	v.limit("the first overwrite", block, 2*block+sectorSize, func() { v.fill('b', 5*block, block) })
	v.limit("the second overwrite", 0, block, func() { v.fill('c', 5*block, block) })
	v.limit("new data", 0, extent+2*sectorSize, func() { v.fill('d', 2<<40-extent, extent) })
	if v.device.flushes != flushes {
		t.Error("a write has flushed the device")
	}

	v.limit("a snapshot", 0, block, func() { v.take(2) })
	v.limit("a difference", sectorSize, 0, func() {
		want := []undo.Range{{Offset: 5 * block, Length: block}, {Offset: 2<<40 - extent, Length: extent}}
		if got, err := v.Difference(1, 2); err != nil {
			t.Error(err)
		} else if ranges := slices.Collect(got); !slices.Equal(ranges, want) {
			t.Errorf("the difference is %v, want %v", ranges, want)
		}
	})

	v.limit("deleting all data", 0, block, func() { v.must(v.Zero(0, 100*extent)) })
	v.expect(v.Read, 0, 0, 100*extent)
	v.limit("a rollback", 3*block, 4*block, func() { v.rollBack(1, &undo.Snapshot{ID: 3}) })
	v.expect(v.Read, 'a', 0, 100*extent)

	v.reopen()
	v.expect(v.reader(3).Read, 'd', 2<<40-extent, extent)
}

func TestADifferenceCanEndAtThePresent(t *testing.T) {
	v := newVolume(t, 4)
	v.fill('b', block, block)
	v.must(v.Zero(2*extent, extent))

	want := []undo.Range{{Offset: block, Length: block}, {Offset: 2 * extent, Length: extent}}
	if got, err := v.Difference(1, 0); err != nil {
		t.Error(err)
	} else if ranges := slices.Collect(got); !slices.Equal(ranges, want) {
		t.Errorf("the difference is %v, want %v", ranges, want)
	}
}

func TestDiscardingZerosCostsNothing(t *testing.T) {
	v := newVolume(t, 1)
	v.must(v.Zero(block, 8*block))
	v.take(2)
	v.limit("a repeated discard", 8*block, 0, func() { v.must(v.Zero(block, 8*block)) })
}

func TestASequentialWriterFindsItsBlocksPrefetched(t *testing.T) {
	for _, size := range []int64{sectorSize, block, 2 * block, 6 * block} {
		v := newVolume(t, 4)
		for offset := int64(0); offset < 3*extent; offset += size {
			covers := func(r undo.Range) bool { return r.Offset <= offset && offset+size <= r.Offset+r.Length }
			if offset >= extent && !slices.ContainsFunc(v.device.prefetched, covers) {
				t.Fatalf("a write of %d bytes at %d waits for the disk", size, offset)
			}
			v.fill('b', offset, size)
		}
	}

	v := newVolume(t, 4)
	for offset := int64(0); offset < 4*extent; offset += 4 * block {
		v.fill('b', offset, 2*block)
	}
	if len(v.device.prefetched) > 0 {
		t.Errorf("scattered writes prefetch %v", v.device.prefetched)
	}
}

func TestTheCollectorKeepsOneRecordOfEachBlock(t *testing.T) {
	v := newVolume(t, 2)
	before := len(v.device.extents)
	for round := range int64(8) {
		v.fill('b', 0, (round+1)*16*block)
		v.take(uint64(round + 2))
	}

	r := v.reader(1)
	for round := range uint64(8) {
		v.must(v.Delete(round + 2))
	}

	v.collect()
	v.expect(r.Read, 'a', 0, 2*extent)
	if history := len(v.device.extents) - before; history > 4 {
		t.Errorf("two extents of records take %d, with their table", history)
	}

	v.limit("another collection", 0, 0, v.collect)
	v.reopen()
	v.limit("a collection after a failover", block, 0, v.collect)
}

func TestTheCollectorLeavesADamagedRecordForItsRepair(t *testing.T) {
	v := newVolume(t, 1)
	v.take(2)
	v.fill('b', 0, block)
	v.take(3)
	v.must(v.Delete(2))

	record := v.device.layout.PackOffset(0)
	v.device.damaged[record] = false
	v.collect()

	delete(v.device.damaged, record)
	v.expect(v.reader(1).Read, 'a', 0, extent)
}

func TestTheCollectorLosesNoRecordThatArrivesMeanwhile(t *testing.T) {
	v := newVolume(t, 1)
	for i := range int64(2) {
		v.reopen()
		v.fill('b', i*block, block)
	}

	next := int64(2)
	v.device.before = func(offset int64) {
		// The collector holds up no write while it reads a pack, which it does before it clears the header.
		for pack := range int64(2) {
			if offset == v.device.layout.PackOffset(pack) && v.hasHeader(pack) {
				v.fill('b', next*block, block)
				next++
			}
		}
	}

	v.collect()
	v.device.before = nil
	v.expect(v.Read, 'b', 0, 3*block)
	v.expect(v.reader(1).Read, 'a', 0, extent)
}

func (v *volume) hasHeader(pack int64) bool {
	header := make([]byte, sectorSize)
	v.must(v.device.Read(header, v.device.layout.HeaderOffset(pack)))
	return slices.Max(header) > 0
}

// It would take two crashes at the right moments to turn a violation into wrong data.
func TestAnUnallocatedPackHasNoHeader(t *testing.T) {
	v := newVolume(t, 1)
	v.fill('b', 0, block)
	v.must(v.Delete(1))

	v.device.before = func(offset int64) {
		if offset == v.device.layout.PackOffset(0) && v.hasHeader(0) {
			t.Error("a pack is freed before its header")
		}
	}
	v.collect()
}

func TestAFullDiskCanBeLeftWithoutAnySpace(t *testing.T) {
	v := newVolume(t, 4)
	v.fill('b', 0, extent)
	v.take(2)
	v.fillDisk()

	v.reopen()
	v.want(v.Write(make([]byte, block), 0), undo.ErrNoSpace)
	v.want(v.Take(undo.Snapshot{ID: 3}), undo.ErrNoSpace)
	v.must(v.Zero(extent, 3*extent))
	v.rollBack(1, nil)
	v.expect(v.Read, 'a', 0, 4*extent)

	v.must(v.Delete(1))
	v.fill('c', 0, 4*extent)
	v.collect()
	if left := v.device.leaks(); len(left) != 4 {
		t.Errorf("the extents at %v are allocated", left)
	}
}

func TestAPendingRollbackKeepsItsTargetAndHidesTheData(t *testing.T) {
	v := newVolume(t, 1)
	v.fill('b', 0, extent)
	v.take(2)
	v.must(v.BeginRollback(undo.Intent{Target: 1}, &undo.Snapshot{ID: 3}))

	p := make([]byte, block)
	for _, err := range []error{v.Read(p, 0), v.Write(p, 0), v.Zero(0, block), v.Zero(0, extent), v.Take(undo.Snapshot{ID: 4}), v.Delete(1)} {
		v.want(err, undo.ErrRollingBack)
	}

	v.fillDisk()
	for _, id := range []uint64{2, 3} {
		v.want(v.FinishRollback(), undo.ErrNoSpace)
		v.must(v.Delete(id))
	}

	v.must(v.FinishRollback())
	v.expect(v.Read, 'a', 0, extent)
}

func TestARollbackThatCannotFinishIsReplaced(t *testing.T) {
	v := newVolume(t, 2)
	v.fill('b', 0, 2*extent)
	v.device.damaged[v.device.layout.PackOffset(1)] = true
	if _, err := v.Verify(1); err == nil {
		t.Error("Verify overlooks a damaged record")
	}

	v.must(v.BeginRollback(undo.Intent{Target: 1}, &undo.Snapshot{ID: 2}))
	if v.FinishRollback() == nil {
		t.Fatal("the rollback overlooks a damaged record")
	}

	v.rollBack(2, &undo.Snapshot{ID: 3})
	v.expect(v.Read, 'b', 0, 2*extent)
	v.want(v.Delete(3), undo.ErrNotFound)
}

func TestAWriteRepairsALostSector(t *testing.T) {
	v := newVolume(t, 1)
	v.device.damaged[sectorSize] = true
	v.fill('b', 0, 2*block)
	v.expect(v.Read, 'b', 0, 2*block)

	v.reopen()
	r := v.reader(1)
	v.want(r.Read(make([]byte, block), 0), undo.ErrLostBlock)
	v.expect(r.Read, 'a', block, extent-block)
	if !r.Snapshot().MayLackBlocks {
		t.Error("the snapshot does not show its loss")
	}
}

func TestALostHeaderSparesLaterSnapshots(t *testing.T) {
	v := newVolume(t, 1)
	v.fill('b', 0, block)
	v.take(2)
	r := v.reader(1)

	header := v.device.layout.HeaderOffset(0)
	v.device.damaged[header] = false
	if _, err := v.Verify(1); err == nil || v.State().Snapshots[0].IsUntrusted {
		t.Fatalf("while the header may be repaired: %v, %+v", err, v.State())
	}

	v.device.damaged[header] = true
	_, err := v.Difference(1, 2)
	v.want(err, undo.ErrUntrusted)
	v.want(r.Read(make([]byte, block), 0), undo.ErrUntrusted)
	v.want(v.BeginRollback(undo.Intent{Target: 1}, nil), undo.ErrUntrusted)
	v.rollBack(2, nil)
}

func TestASnapshotIsUntrustedUntilItsBitmapIsRepaired(t *testing.T) {
	v := newVolume(t, 2)
	v.device.damaged[v.device.layout.SlotOffset(0)] = false
	v.reopen()
	v.want(v.BeginRollback(undo.Intent{Target: 1}, nil), undo.ErrUntrusted)

	v.fill('b', 0, block)
	v.must(v.Zero(extent, extent))
	v.collect()

	clear(v.device.damaged)
	v.reopen()
	v.rollBack(1, nil)
	v.expect(v.Read, 'a', 0, 2*extent)
}

func TestTheDataOutlivesBothCopies(t *testing.T) {
	for name, test := range map[string]struct {
		offsetOf func(undo.Layout, int) int64
		want     undo.Recovery
	}{
		"the root":        {undo.Layout.RootOffset, undo.Recovery{LostRoot: true, RebuiltBitmap: true}},
		"the used bitmap": {undo.Layout.UsedOffset, undo.Recovery{RebuiltBitmap: true}},
	} {
		v := newVolume(t, 2)
		first, second := test.offsetOf(v.device.layout, 0), test.offsetOf(v.device.layout, 1)
		for _, sector := range []int64{first, second} {
			v.device.damaged[sector] = true
			if recovery := v.reopen(); recovery != (undo.Recovery{}) || len(v.device.damaged) > 0 {
				t.Errorf("one copy of %s: %+v, and %v are still damaged", name, recovery, v.device.damaged)
			}
		}

		v.device.damaged = map[int64]bool{first: true, second: false}
		if _, _, err := undo.Open(undo.Config{Device: v.device, Layout: v.device.layout}); err == nil {
			t.Errorf("%s was given up while it could be repaired", name)
		}

		v.device.damaged[second] = true
		if recovery := v.reopen(); recovery != test.want {
			t.Errorf("both copies of %s: %+v", name, recovery)
		}
		v.collect()
		v.expect(v.Read, 'a', 0, 2*extent)
	}
}

func TestARescueCancelsARollback(t *testing.T) {
	v := newVolume(t, 1)
	v.fill('b', 0, extent)
	v.must(v.BeginRollback(undo.Intent{Target: 1}, nil))

	v.rescue++
	v.reopen()
	v.expect(v.Read, 'b', 0, extent)
}

func TestARescueOutrunsRecordsThatAreNewerThanTheRoot(t *testing.T) {
	v := newVolume(t, 1)
	root := v.device.layout.RootOffset(0)
	old := v.device.extents[root]
	for id := range uint64(5) {
		v.take(id + 2)
	}
	v.fill('b', 0, block)

	v.device.extents[root] = old
	v.rescue++
	v.reopen()
	v.take(9)
	for range 5 {
		v.reopen()
	}
	v.expect(v.reader(9).Read, 'b', 0, block)
}

func TestARescueClearsAHeaderWithoutItsPack(t *testing.T) {
	v := newVolume(t, 1)
	v.fill('b', 0, block)
	delete(v.device.extents, v.device.layout.PackOffset(0))

	v.rescue++
	v.reopen()
	v.take(2)

	// The write takes the pack for the new epoch, and gets no further.
	v.fillDisk()
	v.want(v.Write(make([]byte, block), block), undo.ErrNoSpace)
	v.rollBack(2, nil)
	v.expect(v.Read, 'b', 0, block)
}
