package blockd

import (
	"errors"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/holder"
)

// refusingImage is an image whose disk has lost the space that it has offered.
type refusingImage struct {
	joinedFile
	owner *soleOwner
}

func (f refusingImage) Allocate(offset, length int64) error {
	if f.owner.refuses.Load() {
		return unix.ENOSPC
	}
	return f.joinedFile.Allocate(offset, length)
}

// remount plays a new process with a holder that has not mounted the file system.
func (o *soleOwner) remount(id uint64) {
	o.isUnmounted = true
	o.stop()
	o.start(id)
}

func (o *soleOwner) awaitGoal(goal holder.Goal) {
	o.t.Helper()
	o.await("the holder's order", func() bool {
		return o.order.Goal == goal && o.history != nil && o.history.isLive && o.volume.room.isKnown
	})
}

func (o *soleOwner) awaitShortage() {
	o.t.Helper()
	o.await("the shortage", func() bool {
		if o.order.Goal == holder.Mount {
			o.t.Fatal("the holder was told to mount")
		}
		return o.lacksSpace && o.volume.room.Blocked > 0
	})
}

func TestNoMountBeginsThatAProtectedSnapshotWouldBlock(t *testing.T) {
	o := newSoleOwner(t)
	o.fill("ab")
	id := o.takeFor(volumepb.ReasonManual)
	o.fill("xb")

	o.isFull.Store(true)
	o.remount(2)
	o.awaitShortage()

	s := o.session()
	_, err := s.Open(0)
	mustSucceed(t, err)
	o.expect(readerOf(s), "xb")

	o.isFull.Store(false)
	o.awaitGoal(holder.Mount)

	o.isFull.Store(true)
	o.remount(3)
	o.awaitShortage()
	mustSucceed(t, o.session().Delete(id))
	o.awaitGoal(holder.Mount)
}

func TestAnAbortedMountIsRepeatedOnlyWithMoreSpace(t *testing.T) {
	o := newSoleOwner(t)
	o.fill("a")
	o.isFull.Store(true)
	o.remount(2)
	o.awaitGoal(holder.Mount)

	written := make(chan error)
	go func() { written <- o.Write(make([]byte, 512), extentSize) }()
	o.await("the abort", func() bool {
		o.skipped.Add(int64(time.Second))
		return o.aborted
	})
	if err := <-written; !errors.Is(err, errAborted) {
		t.Fatalf("the write returns %v", err)
	}

	o.replaceHolder(3)
	o.awaitShortage()
	o.skipped.Add(int64(2 * noSpaceTimeout))
	o.await("a further minute", func() bool { return o.volume.room.Blocked > noSpaceTimeout })

	o.isFull.Store(false)
	o.awaitGoal(holder.Mount)
}

// replaceHolder ends an aborted mount, and begins the next in the same process.
func (o *soleOwner) replaceHolder(id uint64) {
	old := o.mount
	old.history.close()
	o.volume.do(old.end)

	next := &mount{volume: old.volume, orders: make(chan holder.Order, 1), report: holder.Report{Mount: id}, stage: make([]byte, len(old.stage))}
	next.begin()
	o.mount = next

	stop := o.stop
	o.stop = func() {
		next.abort()
		next.history.close()
		stop()
	}
}

// keepCredit stalls the next measurement of the disk, so that the last credit stays in force until resume is called.
func (o *soleOwner) keepCredit() (resume func()) {
	begun, resumed := make(chan struct{}), make(chan struct{})
	o.onMeasure.Store(new(func() {
		close(begun)
		<-resumed
	}))
	o.volume.do(o.volume.space.Refresh)
	<-begun

	resume = sync.OnceFunc(func() { close(resumed) })
	o.t.Cleanup(resume)
	return resume
}

func TestAStarvedReplicaOpensAndShowsItsData(t *testing.T) {
	o := newSoleOwner(t)
	o.fill("a")
	id := o.takeFor(volumepb.ReasonManual)
	o.quieten()

	// The device stops taking writes once it has enough of them in memory. It would stop sooner if it lost its credit.
	resume := o.keepCredit()
	o.refuses.Store(true)
	o.fill("xy")
	go func() {
		for o.Write(make([]byte, extentSize), 0) == nil && o.Flush() == nil {
		}
	}()
	o.await("a backlog", o.volume.space.IsJammed)
	resume()
	o.await("a jam", o.volume.isJammed)

	o.remount(2)
	o.awaitShortage()
	if err := o.session().Delete(id); !errors.Is(err, holder.ErrStarved) {
		t.Errorf("a deletion returns %v", err)
	}

	for id, want := range map[uint64]string{0: "-y", id: "a-"} {
		s := o.session()
		_, err := s.Open(id)
		mustSucceed(t, err)
		o.expect(readerOf(s), want)
	}

	o.refuses.Store(false)
	o.awaitGoal(holder.Mount)
	o.expect(o.Read, "-y")
}
