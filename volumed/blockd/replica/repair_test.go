package replica

import (
	"bytes"
	"cmp"
	"errors"
	"maps"
	"slices"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/volumed/blockd/store"
)

func (d *simDisk) log() *simFile        { return d.files[0] }
func (d *simDisk) image() *simFile      { return d.files[1] }
func (d *simDisk) table() *simFile      { return d.files[2] }
func (d *simDisk) checkpoint() *simFile { return d.files[3] }
func (d *simDisk) checksums() *simFile  { return d.files[4] }

// replace changes a sector on the disk and in the cache.
func (f *simFile) replace(number int64, content [sectorSize]byte) {
	f.durable[number] = &content
	delete(f.cached, number)
	delete(f.clean, number)
}

func (f *simFile) flip(offset int64) {
	content := f.current(offset / sectorSize)
	content[offset%sectorSize] ^= 1 << (offset % 7)
	f.replace(offset/sectorSize, content)
}

func (f *simFile) truncate(sectors int64) {
	maps.DeleteFunc(f.durable, func(number int64, _ sector) bool { return number >= sectors })
	maps.DeleteFunc(f.cached, func(number int64, _ []sector) bool { return number >= sectors })
}

// rots are the kinds of damage that a replica repairs in place.
var rots = map[string]func(c *cell){
	"a bit of the image":  func(c *cell) { c.disk.image().flip(c.random.Int64N(simSectors * sectorSize)) },
	"a bit of a checksum": func(c *cell) { c.disk.checksums().flip(c.random.Int64N(simSectors * 4)) },
	"a bit of the table":  func(c *cell) { c.disk.table().flip(c.random.Int64N(sectorSize)) },
	"a truncated image":   func(c *cell) { c.disk.image().truncate(c.random.Int64N(simSectors)) },
	"truncated checksums": func(c *cell) { c.disk.checksums().truncate(c.random.Int64N(2)) },
	"a truncated table":   func(c *cell) { c.disk.table().truncate(0) },
	"a misdirected write": func(c *cell) {
		image := c.disk.image()
		image.replace(c.random.Int64N(simSectors), image.current(c.random.Int64N(simSectors)))
	},
	"three empty files": func(c *cell) {
		c.disk.image().truncate(0)
		c.disk.checksums().truncate(0)
		c.disk.table().truncate(0)
	},
}

func (w *world) await(what string, done func() bool) {
	for deadline := w.now + 2*time.Minute; w.failure == nil && !done(); w.runFor(20 * time.Millisecond) {
		if w.now > deadline {
			w.failf("timed out waiting for %s:%s", what, w.describe())
		}
	}
}

// awaitCleanScrub scrubs until all replicas are intact and equal.
func (w *world) awaitCleanScrub() {
	w.noScrubs = false
	var since uint64
	if leader := w.leader(); leader != nil {
		since = leader.replica.store.State.Index
	}

	w.await("a clean scrub", func() bool {
		sums := map[uint64]bool{}
		for _, c := range w.wanted {
			if c.replica == nil {
				return false
			}

			s := c.replica.Status()
			if s.Scrub.Index <= since || s.Scrub.Sum == 0 || s.Scrub.Damaged || s.ChecksumErrors > 0 {
				return false
			}
			sums[s.Scrub.Sum] = true
		}
		return len(sums) == 1
	})
}

// One disk keeps changing data while all cells suffer the other faults.
func TestWrongDataIsNeverReadAndIsRepaired(t *testing.T) {
	testenv.Full(t)
	seeds := uint64(15)
	if testenv.IsSoak() {
		seeds = 500
	}

	counts := map[string]int{}
	names := slices.Sorted(maps.Keys(rots))
	for i := range cmp.Or(*seedCount, seeds) {
		w := newWorld(*firstSeed+i, false, counts)
		w.fixedMembers = true
		w.awaitRecovery()
		victim := w.wanted[w.random.IntN(3)]
		victim.rotten = true

		for range 30 {
			w.runFor(w.upTo(4 * time.Second))
			rots[names[w.random.IntN(len(names))]](victim)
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
	if counts["repair replies"] == 0 || counts["reported disks"] == 0 {
		t.Error("the runs have repaired or reported nothing")
	}
}

// quietOffset starts a part of the device that the simulated workload never touches.
const quietOffset = simSectors * sectorSize

// newQuietWorld returns a volume whose three replicas have an extent of text at quietOffset, in their images only.
func newQuietWorld() *world {
	w := newWorld(1, false, map[string]int{})
	w.calm = true
	w.noScrubs = true
	w.awaitRecovery()
	w.leader().replica.Grow(2 * quietOffset)
	w.writeQuiet("precious")
	w.runFor(5 * time.Second)
	for _, c := range w.wanted {
		c.rotten = true
	}
	return w
}

func extentOf(text string) []byte { return bytes.Repeat(sectorOf(text), simExtentSize/sectorSize) }

func (w *world) writeQuiet(text string) {
	w.await("a write", func() bool { return w.leader().mount.device.Write(extentOf(text), quietOffset) == nil })
}

// expectQuiet reads the extent on the owner, and waits for any repair.
func (w *world) expectQuiet(t *testing.T, text string, want error) {
	t.Helper()
	found := make([]byte, simExtentSize)
	err := ErrWait
	w.await("a read", func() bool {
		if c := w.leader(); c != nil && c.mount != nil && c.mount.device != nil {
			err = readDevice(c.mount.device, found, quietOffset)
		}
		return err == want || (err != ErrWait && err != ErrRepairing)
	})

	if w.failure != nil || err != want || (err == nil && !bytes.Equal(found, extentOf(text))) {
		t.Fatalf("read %q, %v; want %q, %v; %v", bytes.ReplaceAll(found, []byte{0}, nil), err, text, want, w.failure)
	}
}

func TestDamagedFollowersTakeOverWithoutLoss(t *testing.T) {
	w := newQuietWorld()
	w.cells[1].disk.image().flip(quietOffset)
	w.cells[2].disk.image().flip(quietOffset + sectorSize)
	w.cells[0].offUntil = time.Hour
	w.cells[0].stop(true)
	w.expectQuiet(t, "precious", nil)

	// Both are repaired without a scrub, and remember the fault of their disks.
	w.runFor(3 * time.Second)
	for _, c := range w.cells[1:3] {
		c.stop(true)
		c.start()
		content := make([]byte, simExtentSize)
		c.disk.image().Read(content, quietOffset)
		if errors := c.replica.Status().ChecksumErrors; errors != 1 || !bytes.Equal(content, extentOf("precious")) {
			t.Errorf("cell %d reports %d errors, and has %q", c.number, errors, content)
		}
	}
}

func TestAReadWaitsForTheOnlyIntactCopy(t *testing.T) {
	w := newQuietWorld()
	w.cells[0].disk.image().flip(quietOffset)
	w.cells[1].disk.image().flip(quietOffset)
	w.cells[2].offUntil = w.now + 3*repairTimeout
	w.cells[2].stop(true)
	w.expectQuiet(t, "precious", nil)
}

// The owner's disk is the only faulty one, but the followers are down in turn.
func TestACopyDoesNotOverwriteTheOnlyIntactSector(t *testing.T) {
	w := newQuietWorld()
	owner, behind, intact := w.cells[0], w.cells[1], w.cells[2]
	behind.offUntil = w.now + 8*time.Second
	behind.stop(true)
	w.writeQuiet("newer")
	w.runFor(7 * time.Second)

	intact.offUntil = w.now + 20*time.Second
	intact.stop(true)
	owner.disk.image().flip(quietOffset)
	w.runFor(5 * time.Second)
	w.await("a write to the same extent", func() bool {
		return owner.mount.device.Write(sectorOf("newer"), quietOffset+sectorSize) == nil
	})
	w.expectQuiet(t, "newer", nil)
}

// Both current replicas have a bad sector in an extent that the third one has to copy.
func TestACopyKeepsTheLastIntactSectorIfItIsCurrent(t *testing.T) {
	testenv.Full(t)
	flipData := func(d *simDisk) { d.image().flip(quietOffset) }
	for name, test := range map[string]struct {
		first string // the text that is written to the sector while the third replica is down
		rot   func(*simDisk)
		want  error
	}{
		"flipped data":     {"precious", flipData, nil},
		"flipped checksum": {"precious", func(d *simDisk) { d.checksums().flip(store.ChecksumBytes(quietOffset)) }, nil},
		"truncated image":  {"precious", func(d *simDisk) { d.image().truncate(simSectors) }, nil},
		"outdated copy":    {"newer", flipData, ErrLost},
		"lost write":       {"newer", func(d *simDisk) { d.image().replace(simSectors, [sectorSize]byte(sectorOf("precious"))) }, ErrLost},
	} {
		t.Run(name, func(t *testing.T) {
			w := newQuietWorld()
			w.cells[2].offUntil = w.now + 8*time.Second
			w.cells[2].stop(true)
			w.writeQuiet(test.first)
			w.runFor(7 * time.Second)

			test.rot(w.cells[0].disk)
			test.rot(w.cells[1].disk)
			w.awaitRecovery()
			w.expectQuiet(t, test.first, test.want)
			if test.want == nil {
				w.awaitCleanScrub()
				w.expectQuiet(t, test.first, nil)
			}
		})
	}
}

func TestALaggingReplicaDoesNotRepairWithOldData(t *testing.T) {
	w := newQuietWorld()
	w.cells[2].hungUntil = w.now + 2*time.Second
	w.runFor(100 * time.Millisecond)
	w.writeQuiet("newer")
	w.runFor(500 * time.Millisecond)
	w.cells[0].disk.image().flip(quietOffset)
	w.cells[1].disk.image().flip(quietOffset)
	w.expectQuiet(t, "newer", nil)
}

func TestALostSectorIsAnErrorUntilItIsWritten(t *testing.T) {
	w := newQuietWorld()
	w.cells[0].disk.image().flip(quietOffset)
	w.cells[1].disk.image().flip(quietOffset)

	// The new replica must neither take the wrong data for right, nor blame its own disk.
	w.cells[2].rotten = false
	w.cells[2].wipe()
	w.awaitRecovery()
	w.expectQuiet(t, "", ErrLost)
	if s := w.leader().replica.Status(); s.LostSectors != 1 {
		t.Fatalf("the status is %+v, want one lost sector", s)
	}

	w.writeQuiet("newer")
	w.expectQuiet(t, "newer", nil)
	w.await("the damage to be forgotten", func() bool {
		return !slices.ContainsFunc(w.wanted, func(c *cell) bool { return c.replica.Status().Unrepaired })
	})
	if w.failure != nil {
		t.Fatal(w.failure)
	}
}

// The damage happens while the cell is off. What cannot be repaired in place makes the replica stop, and it is rebuilt.
func TestEveryFileCanBeWrong(t *testing.T) {
	testenv.Full(t)
	all := maps.Clone(rots)
	all["one checkpoint slot"] = func(c *cell) { c.disk.checkpoint().flip(100) }
	all["the other checkpoint slot"] = func(c *cell) { c.disk.checkpoint().flip(4096 + 100) }
	all["an empty checkpoint"] = func(c *cell) { c.disk.checkpoint().truncate(0) }
	all["an empty log"] = func(c *cell) { c.disk.log().truncate(0) }
	all["bits of the log"] = func(c *cell) {
		for offset := int64(40); offset < simLogSize; offset += 3 * 4096 {
			c.disk.log().flip(offset)
		}
	}

	var old *simDisk
	all["an old image"] = func(c *cell) { c.disk.image().durable = old.image().durable }
	all["old checksums"] = func(c *cell) { c.disk.checksums().durable = old.checksums().durable }
	all["an old table"] = func(c *cell) { c.disk.table().durable = old.table().durable }

	for name, rot := range all {
		t.Run(name, func(t *testing.T) {
			w := newQuietWorld()
			victim := w.cells[1]
			old = victim.disk.clone()
			w.writeQuiet("newer")
			w.leader().mount.device.Write(sectorOf("first write"), quietOffset+simExtentSize)
			w.runFor(5 * time.Second)

			victim.stop(true)
			victim.reverted = true
			rot(victim)
			if _, err := store.Inspect(victim.disk.Files()); errors.Is(err, store.ErrDamaged) {
				victim.wipe()
			}

			victim.start()
			w.runFor(3 * time.Second)
			w.awaitRecovery()
			w.await("the victim to lead", func() bool {
				if c := w.leader(); c != nil && c != victim {
					c.unmount()
					c.replica.Transfer(victim.id)
				}
				return w.leader() == victim
			})

			w.expectQuiet(t, "newer", nil)
			w.awaitCleanScrub()
			w.expectQuiet(t, "newer", nil)
		})
	}
}

func TestAViewGetsItsOwnVersionOrFails(t *testing.T) {
	for _, want := range []error{nil, ErrLost} {
		w := newQuietWorld()
		r := w.leader().replica
		view := r.OpenView(newSimDisk(false).image())
		w.leader().disk.image().flip(quietOffset)
		if want == ErrLost {
			w.writeQuiet("newer")
			w.runFor(time.Second)
		}

		var err error
		found := make([]byte, simExtentSize)
		w.await("a read", func() bool {
			reading := view.BeginRead(found, quietOffset)
			reading.Run()
			err = r.FinishViewRead(view, reading)
			return err != ErrRepairing
		})
		if err != want || view.Err() != nil || (err == nil && !bytes.Equal(found, extentOf("precious"))) {
			t.Errorf("read %.8q, %v; want the error %v", found, err, want)
		}
	}
}

func TestAnExportIncludesTheLogAndNamesBadSectors(t *testing.T) {
	w := newQuietWorld()
	owner := w.leader()
	mount := owner.mount
	owner.stop(true)
	owner.disk.image().flip(quietOffset)
	owner.disk.blown = true // any change would fail

	out := newSimDisk(false).image()
	remains, err := Export(owner.disk.Files(), Guess{}, 0, out)
	bad := remains.Bad
	if size := remains.State.Size; err != nil || size != 2*quietOffset || !slices.Equal(bad, []int64{quietOffset}) {
		t.Fatalf("got %d bytes, the bad sectors %v and %v", size, bad, err)
	}

	data := make([]byte, quietOffset)
	out.Read(data, 0)
	found, err := stampsOf(data)
	if err != nil {
		t.Fatal(err)
	}

	w.checkSuccession(mount, new(contents(found)))
	if w.failure != nil {
		t.Fatal(w.failure)
	}
}

// No scrub reads an extent that was never written, so damage can gather there on every disk.
func TestDamageToUnusedSpaceIsNoLoss(t *testing.T) {
	const unused = quietOffset + simExtentSize
	w := newQuietWorld()
	for _, c := range w.wanted {
		c.disk.image().flip(unused + sectorSize)
	}

	w.await("a write", func() bool { return w.leader().mount.device.Write(sectorOf("first"), unused) == nil })
	w.runFor(5 * time.Second)
	w.awaitCleanScrub()
	if w.failure != nil {
		t.Fatal(w.failure)
	}
}
