package blockd

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/blockd/undo"
	"colloid.net/volumed/holder"
)

var withUndo = holder.Undo{Snapshot: &holder.Snapshot{Reason: volumepb.ReasonBeforeRestore}}

// detach plays a holder that has unmounted the file system.
func (o *soleOwner) detach() *holder.Session {
	o.await("the undo log", func() bool { return o.history != nil && (o.history.isLive || o.history.isStuck) })
	o.volume.do(func() { o.report.Detached = true })
	return o.session()
}

// restart plays a new process, which serves the same mount as before or another one.
func (o *soleOwner) restart(mount uint64) {
	o.stop()
	o.start(mount)
}

func readerOf(s io.ReaderAt) func([]byte, int64) error {
	return func(p []byte, offset int64) error {
		_, err := s.ReadAt(p, offset)
		return err
	}
}

func TestARollbackCanBeUndoneUnlessItDiscards(t *testing.T) {
	o := newSoleOwner(t)
	o.fill("ab")
	first := o.takeFor(volumepb.ReasonManual)
	o.fill("x-z")

	s := o.detach()
	mustSucceed(t, s.RollBack(first, withUndo))
	o.expect(o.Read, "ab-")
	mustSucceed(t, s.RollBack(o.list()[1].ID, holder.Undo{}))
	o.expect(o.Read, "x-z")

	o.volume.daemon.policy.Store(&Policy{})
	if s.RollBack(first, holder.Undo{Discard: true}) == nil || s.Delete(first) == nil || len(o.list()) != 2 {
		t.Fatalf("against the host's policy, only %+v are left", o.list())
	}

	o.volume.daemon.policy.Store(&Policy{Delete: true})
	mustSucceed(t, s.RollBack(first, holder.Undo{Discard: true}))
	o.expect(o.Read, "ab-")
	if left := o.list(); len(left) != 1 {
		t.Errorf("the snapshots %+v are left", left)
	}
}

func TestNoDataIsReplacedBeneathAFileSystem(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	o := newSoleOwner(t)
	o.fill("a")
	id := o.take()
	o.fill("b")

	if o.session().RollBack(id, withUndo) == nil {
		t.Error("rolled back beneath a mounted file system")
	}

	s := o.detach()
	if _, err := s.WriteAt(make([]byte, 512), 0); err == nil {
		t.Error("wrote without an import")
	}

	s.Mount++
	if s.RollBack(id, withUndo) == nil {
		t.Error("rolled back on behalf of another mount")
	}
	o.expect(o.Read, "b")
}

func TestAnImportLastsOnlyIfItsMountCommitsIt(t *testing.T) {
	o := newSoleOwner(t)
	o.fill("ab")
	mustSucceed(t, o.detach().BeginImport(0, holder.Undo{}))
	o.fill("x-z")
	if _, err := o.session().Take(holder.Snapshot{}); err == nil {
		t.Error("took a snapshot of half an import")
	}

	o.restart(1)
	o.expect(o.Read, "x-z")
	o.stop()
	o.expectExport(0, "ab-")
	o.start(2)
	o.expect(o.Read, "ab-")
	if o.session().Commit(nil) == nil {
		t.Error("committed an import that was rolled back")
	}
	if left := o.list(); len(left) > 0 {
		t.Errorf("the import has left %+v", left)
	}

	s := o.detach()
	mustSucceed(t, s.BeginImport(0, withUndo))
	o.fill("q")
	mustSucceed(t, s.Abandon())
	o.expect(o.Read, "ab-")

	mustSucceed(t, s.BeginImport(16*extentSize, withUndo))
	_, err := s.WriteAt(bytes.Repeat([]byte("n"), 9*extentSize), extentSize)
	mustSucceed(t, err)
	mustSucceed(t, s.Commit(nil))
	o.restart(3)
	o.expect(o.Read, "annnnnnnnn-")
}

func TestAnInterruptedImportWithoutUndoNeedsAnotherRestore(t *testing.T) {
	o := newSoleOwner(t)
	o.fill("ab")
	id := o.takeFor(volumepb.ReasonManual)
	mustSucceed(t, o.detach().BeginImport(0, holder.Undo{Discard: true}))
	o.fill("x")

	o.restart(2)
	s := o.detach()
	o.volume.do(func() {
		if o.history.isLive {
			t.Error("half an import can be mounted")
		}
	})

	mustSucceed(t, s.RollBack(id, withUndo))
	o.expect(o.Read, "ab")
	if all := o.list(); len(all) != 1 {
		t.Errorf("half an import has a snapshot: %+v", all)
	}
}

func TestAnUnchangedVolumeGetsNoFurtherSnapshot(t *testing.T) {
	o := newSoleOwner(t)
	o.fill("a")
	first := o.takeFor(volumepb.ReasonManual)
	if o.take() != first {
		t.Error("an unchanged volume has got a scheduled snapshot")
	}

	o.fill("b")
	second := o.take()
	mustSucceed(t, o.detach().RollBack(first, holder.Undo{}))
	if second == first || o.take() == second {
		t.Error("an old snapshot stands for changed data")
	}
}

func TestViewsOfSnapshotsArePrivateAndOutliveTheMount(t *testing.T) {
	o := newSoleOwner(t)
	o.fill("ab")
	id := o.takeFor(volumepb.ReasonManual)

	written, err := o.volume.openView(id)
	mustSucceed(t, err)
	defer written.close()

	s := o.session()
	_, err = s.Open(id)
	mustSucceed(t, err)
	mustSucceed(t, written.Zero(0, extentSize))
	o.fill("x-z")
	o.expect(readerOf(s), "ab-")

	o.abort()
	o.expect(written.Read, "-b-")
	o.expect(readerOf(s), "ab-")
	if _, err := s.Take(holder.Snapshot{}); !errors.Is(err, holder.ErrNotOwner) || len(o.list()) != 1 {
		t.Errorf("without a mount, a snapshot gets %v, and the list is %+v", err, o.list())
	}
}

func TestALocalReadNoticesThatTheVolumeHasChanged(t *testing.T) {
	o := newSoleOwner(t)
	o.fill("a")
	device, err := o.volume.openLocal()
	mustSucceed(t, err)

	o.fill("b")
	if err := device.Read(make([]byte, 512), 0); !errors.Is(err, errChanged) {
		t.Errorf("got %v", err)
	}
}

func TestTheNextMountSnapshotsTheResultOfAnInterruptedRestore(t *testing.T) {
	result := holder.Snapshot{Reason: volumepb.ReasonAfterRestore, Label: "7"}
	for name, restore := range map[string]func(o *soleOwner, target uint64) error{
		"a rollback has begun": func(o *soleOwner, target uint64) error {
			return o.history.log.Revert(undo.Intent{Target: target, Result: new(o.history.newSnapshot(result))})
		},
		"a rollback has ended": func(o *soleOwner, target uint64) error {
			return o.detach().RollBack(target, holder.Undo{Result: &result})
		},
		"an import has ended": func(o *soleOwner, _ uint64) error {
			mustSucceed(o.t, o.detach().BeginImport(0, holder.Undo{Discard: true}))
			o.fill("a")
			return o.session().Commit(&result)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := newSoleOwner(t)
			o.fill("a")
			target := o.takeFor(volumepb.ReasonManual)
			o.fill("b")
			mustSucceed(t, restore(o, target))

			for _, mount := range []uint64{2, 3} {
				o.restart(mount)
				o.fill("c")
			}

			all := o.list()
			if len(all) != 2 || all[1].Reason != result.Reason || all[1].Label != result.Label {
				t.Fatalf("the snapshots are %+v", all)
			}

			o.stop()
			o.expectExport(all[1].ID, "a")
		})
	}
}

func TestOnlyUnusedMountsInARowShareASnapshot(t *testing.T) {
	for name, test := range map[string]struct{ wasUsed, wasElsewhere, isUsed bool }{
		"unused": {}, "used before": {wasUsed: true}, "mounted elsewhere": {wasElsewhere: true}, "used now": {isUsed: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := newSoleOwner(t)
			o.fill("a")
			first := o.take()
			o.volume.do(func() {
				o.report.EndedUnused = !test.wasUsed
				o.idle = o.idleSnapshot()
			})

			if test.wasElsewhere {
				o.restart(2)
				o.fill("b")
			}
			o.restart(3)
			o.fill("c")

			wanted := holder.Snapshot{UnusedMount: 3}
			if test.isUsed {
				wanted.UnusedMount = 0
			}
			taken, err := o.session().Take(wanted)
			mustSucceed(t, err)
			if isShared := taken.ID == first; isShared != (name == "unused") {
				t.Errorf("the earlier snapshot is returned: %t", isShared)
			}
		})
	}
}

func TestASharedViewHasItsWritesAndLeavesTheVolumeAlone(t *testing.T) {
	o := newSoleOwner(t)
	o.fill("abc")
	id := o.takeFor(volumepb.ReasonManual)

	s := o.session()
	_, err := s.Open(id)
	mustSucceed(t, err)

	// The second write is a part of a block, and changes nothing.
	data := make([]byte, extentSize)
	mustSucceed(t, readerOf(s)(data, 2*extentSize))
	_, wholeErr := s.WriteAt(data, 0)
	_, partErr := s.WriteAt(data[512:1024], 2*extentSize+512)
	mustSucceed(t, errors.Join(wholeErr, partErr, s.Zero(extentSize, extentSize)))

	shared, err := s.Share()
	mustSucceed(t, err)
	view, err := o.volume.openView(shared)
	mustSucceed(t, err)
	defer view.close()

	_, err = s.Open(id)
	mustSucceed(t, err)
	o.expect(view.Read, "c-c")
	o.expect(readerOf(s), "abc")
	o.expect(o.Read, "abc")
}

func TestAResetNeedsNoSpaceAndFinishesOnlyBeneathANewMount(t *testing.T) {
	o := newSoleOwner(t)
	o.fill("ab")
	id := o.takeFor(volumepb.ReasonManual)
	o.fill("xbz")
	o.isFull.Store(true)
	mustSucceed(t, o.session().Reset(id, nil))

	// blockd may die before the holder has learnt of the abort. On a full disk, the write would fail in any case.
	o.isFull.Store(false)
	o.restart(1)
	if err := o.Write(make([]byte, 512), 0); !errors.Is(err, errAborted) {
		t.Fatalf("a write of the old mount returns %v", err)
	}

	o.isFull.Store(true)
	o.restart(2)
	o.expect(o.Read, "ab-")
}

func TestTheLineageOutlastsDeletionsAndRollbacks(t *testing.T) {
	o := newSoleOwner(t)
	o.fill("a")
	first := o.take()
	o.fill("b")
	second := o.take()

	s := o.detach()
	mustSucceed(t, s.RollBack(first, holder.Undo{Discard: true}))
	mustSucceed(t, s.Delete(first))
	o.restart(2)

	listing, err := o.detach().List()
	mustSucceed(t, err)
	if got := listing.Lineage; got.Last != 2 || !slices.Equal(got.Marks, []uint16{uint16(first), uint16(second)}) {
		t.Errorf("the lineage is %+v", got)
	}
}
