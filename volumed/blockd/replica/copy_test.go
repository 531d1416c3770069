package replica

import (
	"fmt"
	"testing"
	"time"

	"colloid.net/internal/testenv"
)

// busyExtents is the size of a device whose copy takes several laps of the log.
const busyExtents = 1024

// startBusyCopy lets a follower return, over a link with the given bytes per second, to a volume that takes about 170 KB
// of small random writes per second.
func startBusyCopy(seed uint64, linkRate int) (w *world, follower *cell) {
	w = newWorld(seed, false, map[string]int{})
	w.calm = true
	w.noScrubs = true
	w.awaitRecovery()
	owner := w.leader()
	w.cells[1].linkRate = 10 * linkRate // on a link that reorders its messages, the other follower would fall behind too

	var scatter func()
	scatter = func() {
		const size = busyExtents * simExtentSize
		if owner.replica.store.State.Size < size {
			owner.replica.Grow(size)
		}

		sector := simSectors + w.random.Int64N(size/sectorSize-simSectors)
		owner.mount.device.Write(sectorOf(fmt.Sprint(w.now)), sector*sectorSize)
		owner.later(5*time.Millisecond, scatter)
	}
	scatter()

	follower = w.cells[2]
	follower.offUntil = w.now + 15*time.Second
	follower.linkRate = linkRate
	follower.stop(true)
	w.runFor(15 * time.Second)
	clear(w.counts)
	return w, follower
}

func TestAFollowerOfABusyVolumeCatchesUpInOnePass(t *testing.T) {
	testenv.Full(t)
	w, _ := startBusyCopy(1, 1_500_000)
	w.awaitRecovery()
	w.awaitCleanScrub()
	if w.failure != nil || w.counts["copied extents"] > busyExtents {
		t.Fatalf("%v; %v", w.failure, w.counts)
	}
}

func TestAnInterruptedCopyContinues(t *testing.T) {
	testenv.Full(t)
	w, follower := startBusyCopy(1, 1_500_000)
	w.await("most of the copy", func() bool { return w.counts["copied extents"] > busyExtents*3/4 })
	follower.stop(true)
	follower.start()
	w.awaitRecovery()
	w.awaitCleanScrub()
	if w.failure != nil || w.counts["copied extents"] > busyExtents*3/2 {
		t.Fatalf("%v; %v", w.failure, w.counts)
	}
}

// The follower applies an old entry to an extent that it has copied, and loses power before it has recorded that.
func TestAResumedCopyFetchesWhatItsOwnLogMayHaveOverwritten(t *testing.T) {
	r, settle := openFollower(t, newFollowerDisk(t))
	m := appendMessage(0, newBatch(1, 1, operation{kind: opZero, offset: 3 * simExtentSize, length: sectorSize}.appendTo(nil)))
	m.Raft.Commit = new(uint64(1))
	r.Receive(m)
	r.store.WriteImage(sectorOf("copied"), 3*simExtentSize, 50)
	r.store.Copied.Cursor = 10
	r.store.Copied.Index = 50
	r.beginCopy(1, 1, 100)
	settle()

	state := r.Status().State
	state.Index = 100
	r.Receive(&Message{From: 1, To: 2, Reply: &CopyReply{CopyRequest: r.copy.request, State: state, IsPlan: true}})
	if wanted := r.copy.request.Wanted; wanted[0] != 3 {
		t.Fatalf("the follower asks for the extents %v, want 3", wanted)
	}
}

func TestAReplicaThatNeedsNoCopyAfterARestartBecomesComplete(t *testing.T) {
	w := newQuietWorld()
	follower := w.cells[1]
	follower.stop(false)
	follower.start()
	follower.replica.store.MixedUntil = mixedUnknown

	w.await("a complete image", func() bool { return follower.replica.Status().Complete })
	if w.failure != nil {
		t.Fatal(w.failure)
	}
}
