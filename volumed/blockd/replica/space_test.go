package replica

import (
	"cmp"
	"slices"
	"syscall"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/volumed/blockd/store"
)

func TestGrowthNeedsTheOwnerAndAMajority(t *testing.T) {
	const size, plenty = 512, 9000 // all in MiB
	for name, c := range map[string]struct {
		isUrgent  bool
		limits    []int64 // of cells 1 to 3; the first is the owner
		target    int64
		shortCell uint64
	}{
		"room everywhere":              {false, []int64{plenty, plenty, plenty}, 1024, 0},
		"a smaller step suits all":     {true, []int64{plenty, 700, plenty}, 700, 0},
		"a full follower gets time":    {false, []int64{plenty, size, plenty}, 0, 2},
		"until the volume is full too": {true, []int64{plenty, size, plenty}, 1024, 0},
		"a follower is down":           {false, []int64{plenty, 0, plenty}, 1024, 0},
		"one down and one full":        {true, []int64{plenty, 0, size}, 0, 3},
		"both followers are full":      {true, []int64{plenty, size, size}, 0, 2},
		"the owner is full":            {true, []int64{size, plenty, plenty}, 0, 1},
	} {
		var members []memberSpace
		for i, limit := range c.limits {
			members = append(members, memberSpace{store.Member{Cell: uint64(i + 1), Voter: true}, SpaceOffer{Limit: limit << 20}, i == 0})
		}

		target, shortCell := planGrowth(size<<20, Need{Least: 576 << 20, Wanted: 1024 << 20, IsUrgent: c.isUrgent}, members)
		if target != c.target<<20 || shortCell != c.shortCell {
			t.Errorf("%s: got %d MiB and cell %d, want %d and %d", name, target>>20, shortCell, c.target, c.shortCell)
		}
	}
}

const (
	simStep   = extentsPerStep * simExtentSize
	simPlenty = 1 << 30
)

func (d *simDisk) Room() int64      { return d.room }
func (d *simDisk) Allocated() int64 { return d.reserved }

func (d *simDisk) Reserve(size int64) error {
	d.checkUnlocked()
	missing := max(0, size-d.reserved)
	if missing > d.room {
		return syscall.ENOSPC
	}

	d.room -= missing
	d.reserved += missing
	return nil
}

// grow asks for the world's size in small steps, and writes to the end of the device.
func (c *cell) grow(status *Status) {
	size := status.State.Size
	if c.space.IsStarved() {
		c.counts["starved replicas"]++
	}
	if c.size == 0 || !status.Leading {
		return
	}

	var reserved int
	for _, other := range c.wanted {
		if other.disk.reserved >= size {
			reserved++
		}
	}
	if reserved <= len(c.wanted)/2 {
		c.failf("only %d cells have reserved the %d bytes of the device", reserved, size)
	}

	c.space.Grow(Need{Least: min(c.size, size+simStep), Wanted: c.size, IsUrgent: c.random.IntN(4) == 0}, status)
	if c.space.ShortCell() != 0 {
		c.counts["refused growths"]++
	}
	if c.mount != nil && c.mount.device != nil && size > quietOffset {
		c.mount.device.Write(sectorOf(c.now.String()), size-sectorSize)
	}
}

// Other files take and release the room on the disks, while the volume grows and all cells suffer the other faults.
func TestAVolumeGrowsOnDisksThatFillUp(t *testing.T) {
	testenv.Full(t)
	seeds := uint64(8)
	if testenv.IsSoak() {
		seeds = 500
	}

	counts := map[string]int{}
	for i := range cmp.Or(*seedCount, seeds) {
		w := newWorld(*firstSeed+i, false, counts)
		w.fixedMembers = true
		w.awaitRecovery()
		w.await("the first reservation", func() bool { return w.hasReserved(quietOffset) })
		w.size = quietOffset

		for range 20 {
			w.size += simStep
			w.wanted[w.random.IntN(3)].disk.room = []int64{0, 2 * simStep, simPlenty}[w.random.IntN(3)]
			w.runFor(w.upTo(6 * time.Second))
			w.injectFault()
		}

		w.endFaults()
		w.await("the growth", func() bool { return w.hasReserved(w.size) })
		w.awaitRecovery()
		w.awaitCleanScrub()
		if w.failure != nil {
			t.Fatalf("-seed %d: %v", *firstSeed+i, w.failure)
		}
	}

	t.Log(counts)
	if counts["starved replicas"] == 0 || counts["refused growths"] == 0 {
		t.Error("the runs had no lack of space")
	}
}

// hasReserved reports whether each replica has a device of the given size, and the space for it.
func (w *world) hasReserved(size int64) bool {
	return !slices.ContainsFunc(w.wanted, func(c *cell) bool {
		return c.replica == nil || c.replica.store.State.Size != size || c.space.Reserved() != size
	})
}
