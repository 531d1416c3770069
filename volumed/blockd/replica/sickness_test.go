package replica

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/volumed/blockd/store"
)

// writeCold fills three pages from quietOffset on, and returns their contents.
func (w *world) writeCold() (data []byte) {
	for i := range int64(3 * simPageSize / simExtentSize) {
		extent := extentOf(fmt.Sprint("cold ", i))
		w.await("a write", func() bool { return w.leader().mount.device.Write(extent, quietOffset+i*simExtentSize) == nil })
		data = append(data, extent...)
	}

	w.runFor(5 * time.Second)
	return data
}

func TestUnreadableSectorsOnAllHostsAreRepaired(t *testing.T) {
	w := newQuietWorld()
	cold := w.writeCold()
	mount := w.leader().mount
	for i, c := range w.wanted {
		c.disk.image().spoil(quietOffset + int64(i)*simPageSize)
	}

	w.awaitCleanScrub()
	if w.failure != nil || w.leader().mount != mount {
		t.Fatalf("the mount has not survived: %v", w.failure)
	}

	for _, c := range w.wanted {
		found := make([]byte, len(cold))
		if err := c.disk.image().Read(found, quietOffset); err != nil || !bytes.Equal(found, cold) {
			t.Errorf("cell %d has not repaired its page: %v", c.number, err)
		}
	}
}

// The write has to clear the page of checksums, which covers sectors that nothing else would read.
func TestAWriteToABadPageBringsOnTheRepairOfTheRest(t *testing.T) {
	w := newQuietWorld()
	victim := w.cells[1]
	victim.disk.checksums().spoil(0)
	w.runFor(10 * time.Second)

	reading := victim.replica.store.BeginRead(make([]byte, simExtentSize), quietOffset)
	reading.Run()
	if err := cmp.Or(w.failure, reading.Finish()); err != nil || len(reading.Bad) > 0 {
		t.Fatalf("the sectors %v are bad: %v", reading.Bad, err)
	}
}

// One disk keeps getting bad pages in all its files, while all cells suffer the other faults.
func TestUnreadablePagesAreNeverFatal(t *testing.T) {
	testenv.Full(t)
	seeds := uint64(10)
	if testenv.IsSoak() {
		seeds = 500
	}

	counts := map[string]int{}
	for i := range cmp.Or(*seedCount, seeds) {
		w := newWorld(*firstSeed+i, false, counts)
		w.fixedMembers = true
		w.awaitRecovery()
		victim := w.wanted[w.random.IntN(3)]
		victim.rotten = true

		for round := range 20 {
			w.runFor(w.upTo(4 * time.Second))
			switch d := victim.disk; {
			case round == 10: // only once, because a second rebuild could meet the first
				d.log().spoil(w.random.Int64N(simLogSize))
			case round%4 == 0:
				[]*simFile{d.table(), d.checksums()}[w.random.IntN(2)].spoil(0)
			case round%7 == 0:
				d.checkpoint().spoil(simPageSize)
			default:
				d.image().spoil(w.random.Int64N(simSectors * sectorSize))
			}
			w.injectFault()
		}

		w.endFaults()
		w.awaitRecovery()
		w.awaitCleanScrub()
		if w.failure != nil {
			t.Fatalf("-seed %d: %v", *firstSeed+i, w.failure)
		}
	}

	t.Log(counts)
}

func TestAnOutageOfAllDisksEndsByItself(t *testing.T) {
	for name, fault := range map[string]func(*sickness, bool){"syncs": failSyncs, "reads": failReads} {
		t.Run(name, func(t *testing.T) {
			w := newQuietWorld()
			for _, c := range w.wanted {
				c.rotten = false // no disk has lost anything, so none may be blamed
			}

			w.sicken(w.cells, 5*time.Second, fault)
			w.runFor(5 * time.Second)
			w.awaitRecovery()
			for _, c := range w.cells {
				c.stop(true)
			}

			w.awaitRecovery()
			w.expectQuiet(t, "precious", nil)
			if w.counts["failed "+name] < 3 || w.counts["repair replies"] > 0 {
				t.Fatal(w.counts)
			}
		})
	}
}

// newFollowerWithEntries returns the disk of a follower that has synced the entries 2 to 4, each in a page of its own.
// Entry n writes n to sector n.
func newFollowerWithEntries(t *testing.T) *simDisk {
	disk := newFollowerDisk(t)
	r, settle := openFollower(t, disk)
	for index := uint64(2); index <= 4; index++ {
		r.Receive(numberedEntry(index))
		settle()
	}
	return disk
}

func numberedEntry(index uint64) *Message {
	write := operation{kind: opWrite, offset: int64(index) * sectorSize, length: sectorSize, data: sectorOf(fmt.Sprint(index))}
	m := appendMessage(0, newBatch(1, index, write.appendTo(nil)))
	m.Raft.Index = new(index - 1)
	m.Raft.Commit = new(uint64(1))
	m.Raft.Entries[0].Index = new(index)
	return m
}

func TestWhatAFailedSyncHasLeftInTheCacheIsWrittenAgain(t *testing.T) {
	w := newWorld(1, false, map[string]int{})
	for range 20 {
		disk := newFollowerWithEntries(t)
		disk.random = w.random
		r, settle := openFollower(t, disk)
		disk.log().failsNextSync = true
		r.Receive(numberedEntry(5))
		settle()

		// The next process finds the entry, and may acknowledge it.
		openFollower(t, disk)
		disk.cutPower(w.random)
		r, _ = openFollower(t, disk)
		if _, last := r.store.Bounds(); last != 5 {
			t.Fatalf("the log ends at entry %d", last)
		}
	}
}

func TestAnUnreadableLastRecordIsNotTakenForATornOne(t *testing.T) {
	disk := newFollowerWithEntries(t)
	disk.log().spoil(2 * simPageSize)
	if _, err := store.Open(disk.Files()); !errors.Is(err, store.ErrDamaged) {
		t.Fatalf("the error is %v, want the replica to be damaged", err)
	}
}

func TestALeaderThatCannotReadItsLogSendsItsImage(t *testing.T) {
	w := newQuietWorld()
	owner, follower := w.leader(), w.cells[2]
	follower.offUntil = w.now + 300*time.Millisecond
	follower.stop(false)
	w.runFor(300 * time.Millisecond)
	for offset := int64(0); offset < simLogSize; offset += simPageSize {
		owner.disk.log().spoil(offset)
	}

	follower.start()
	process := owner.replica
	w.awaitRecovery()
	if w.failure != nil || owner.replica != process || process.Status().ChecksumErrors == 0 {
		t.Fatalf("the owner has stopped, or has not reported its disk: %v", w.failure)
	}
}

func TestADamagedReplicaGivesWhatItHasLeft(t *testing.T) {
	for name, test := range map[string]struct {
		damage func(*simDisk)
		loss   store.Loss
		last   uint64
		want   string // the texts of the sectors 2 to 4
	}{
		"nothing":                {func(*simDisk) {}, store.Loss{}, 4, "234"},
		"a wrong record":         {func(d *simDisk) { d.log().flip(simPageSize + 100) }, store.Loss{Entries: 1, FirstEntry: 3}, 2, "2-4"},
		"an unreadable record":   {func(d *simDisk) { d.log().spoil(0) }, store.Loss{Entries: 1, FirstEntry: 2}, 1, "-34"},
		"an unreadable end":      {func(d *simDisk) { d.log().spoil(2 * simPageSize) }, store.Loss{End: true}, 3, "23-"},
		"an unusable checkpoint": {loseCheckpointAfterApplying(t), store.Loss{Checkpoint: true}, 1, "234"},
	} {
		t.Run(name, func(t *testing.T) {
			disk := newFollowerWithEntries(t)
			test.damage(disk)
			guess := Guess{LogSize: simLogSize, ExtentSize: simExtentSize, Size: simSectors * sectorSize}
			expect := func(source string, data []byte) {
				var found []byte
				for s := range slices.Chunk(data, sectorSize) {
					found = append(found, cmp.Or(s[0], '-'))
				}
				if string(found) != test.want {
					t.Errorf("%s has %q, want %q", source, found, test.want)
				}
			}

			out := newSimDisk(false).image()
			remains, err := Export(disk.Files(), guess, 0, out)
			bad := remains.Bad
			if err != nil || len(bad) > 0 || remains.Loss != test.loss || remains.LastIndex != test.last {
				t.Fatalf("got %+v, the bad sectors %v and %v", remains, bad, err)
			}

			data := make([]byte, 3*sectorSize)
			out.Read(data, 2*sectorSize)
			expect("the export", data)

			if err := Rescue(disk.Files(), guess, store.Member{Replica: 7, Voter: true}, 1); err != nil {
				t.Fatal(err)
			}
			r, settle := openFollower(t, disk)
			device := r.Attach(9, make([]byte, StageSize(simLogSize)))
			settle()
			if err := readDevice(device, data, 2*sectorSize); err != nil || !r.Status().State.Formatted {
				t.Fatalf("the rescued replica is %+v: %v", r.Status(), err)
			}
			expect("the rescued replica", data)
		})
	}
}

func loseCheckpointAfterApplying(t *testing.T) func(*simDisk) {
	return func(d *simDisk) {
		r, settle := openFollower(t, d)
		m := numberedEntry(5)
		m.Raft.Commit = new(uint64(4))
		r.Receive(m)
		r.Tick()
		settle()

		d.checkpoint().spoil(0)
		d.checkpoint().spoil(simPageSize)
	}
}

func TestASlowDiskIsMeasuredAlsoWhileTheVolumeIsIdle(t *testing.T) {
	w := newQuietWorld()
	owner := w.leader()
	w.sicken([]*cell{owner}, time.Minute, slowBy(3*time.Second))
	w.runFor(30 * time.Second)
	for _, c := range w.wanted {
		if s := c.replica.Status(); (s.SlowFor > 0) != (c == owner) || s.SyncTime == 0 {
			t.Fatalf("cell %d has been slow for %v, with syncs of %v", c.number, s.SlowFor, s.SyncTime)
		}
	}

	owner.mount.device = nil // the workload stops writing
	w.runFor(45 * time.Second)
	if s := owner.replica.Status(); w.failure != nil || s.SlowFor > 0 {
		t.Fatalf("the disk still counts as slow: %v", w.failure)
	}
}

func TestAScrubYields(t *testing.T) {
	w := newQuietWorld()
	r := w.leader().replica
	r.Yield(true)
	r.Scrub(r.store.State.Index)
	w.runFor(time.Second)
	r.Verify()
	w.runFor(5 * time.Second)
	if r.Status().Scrub.Index != 0 || r.verifier.cursor > 0 || !r.verifier.active {
		t.Fatal("the background work has gone on")
	}
}
