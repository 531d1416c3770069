package undo

import (
	"errors"
	"slices"
)

// extentsPerStep limits the extents that the collector frees while it holds up the writes.
const extentsPerStep = 32

// NeedsCollection reports whether a snapshot has been deleted since the last Collect began.
func (l *Log) NeedsCollection() bool { return l.hasDeleted.Load() }

// Collect frees the space that no snapshot needs. The caller runs it after Open, and after it has deleted snapshots or rolled back.
// It keeps no state on the device, so it may be interrupted at any point.
//
// It calls pace after each step, with the bytes that the step has copied. pace may block to leave the disks to the workload.
//
// Moving records needs a little space. Without any, Collect frees as much as it can, and returns ErrNoSpace.
func (l *Log) Collect(pace func(copied int64)) error {
	l.collecting.Lock()
	defer l.collecting.Unlock()

	// Snapshots that are deleted from now on only make the collector keep too much. Those that are taken from now on need none of
	// the records before the current epoch.
	l.hasDeleted.Store(false)
	c := collector{Log: l, began: l.currentRoot(), pace: pace}

	// The steps that read nothing come first, so that a damaged header cannot keep a disk full.
	steps := []func() error{
		l.device.Flush, c.freeData, c.freeSlots, c.freeOldPacks,
		l.scan, c.freeOldPacks, c.compactAll, c.freeTables, l.device.Flush,
	}
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}

	if c.lacksSpace {
		return ErrNoSpace
	}
	return nil
}

// collector is one run of Collect.
type collector struct {
	*Log
	began      *root // the root when the run began
	pace       func(copied int64)
	lacksSpace bool
}

// freeData frees the discarded extents that were kept for snapshots.
func (c *collector) freeData() error {
	c.changing.Lock()
	needed := union(c.used, c.pinned)
	c.changing.Unlock()

	size := c.layout.ExtentSize
	for offset := int64(0); ; {
		for needed.has(offset / size) {
			offset += size
		}

		next, err := c.device.NextData(offset)
		if err != nil || next < 0 || next >= c.layout.HistoryStart {
			return err
		}
		if next > offset {
			offset = next
			continue
		}

		part := Range{offset, min(extentsPerStep*size, c.layout.HistoryStart-offset)}
		if err := c.locked(func() error { return c.freeExtents(part) }); err != nil {
			return err
		}

		c.pace(0)
		offset = part.end()
	}
}

// freeIf frees a range of the history if it is allocated and unneeded. It calls isUnneeded under changing.
func (c *collector) freeIf(r Range, isUnneeded func() bool) error {
	next, err := c.device.NextData(r.Offset)
	if err != nil || next < 0 || next >= r.end() {
		return err
	}

	return c.locked(func() error {
		if !isUnneeded() {
			return nil
		}
		return c.zero(r)
	})
}

// freeSlots frees the bitmaps of deleted snapshots.
func (c *collector) freeSlots() error {
	for slot := range c.layout.SnapshotsMax {
		if err := c.freeIf(c.layout.slot(slot), func() bool { return !c.root.usesSlot(slot) }); err != nil {
			return err
		}
	}
	return nil
}

// freeTables frees the tables of the groups whose packs are all free.
func (c *collector) freeTables() error {
	groups := c.layout.groups()
	for group := int64(0); ; group++ {
		next, err := c.device.NextData(c.layout.table(group).Offset)
		if err != nil || next < 0 || next >= groups.end() {
			return err
		}

		group = (next - groups.Offset) / c.layout.groupSize()
		if err := c.freeIf(c.layout.table(group), func() bool { return c.isEmpty(group) }); err != nil {
			return err
		}
	}
}

func (c *collector) isEmpty(group int64) bool {
	for i := range c.layout.packsPerGroup() {
		if !c.packs.isFree(group*c.layout.packsPerGroup() + i) {
			return false
		}
	}
	return true
}

// epochOf returns the epoch of a snapshot by its position. The current epoch follows the last snapshot.
func (c *collector) epochOf(position int) uint64 {
	if position == len(c.began.Snapshots) {
		return c.began.Epoch
	}
	return c.began.Snapshots[position].Epoch
}

// freeOldPacks frees the packs from before the oldest snapshot.
func (c *collector) freeOldPacks() error {
	for _, pack := range c.packsIn(span{0, c.epochOf(0)}) {
		if err := c.locked(func() error { return c.freePack(pack) }); err != nil {
			return err
		}
		c.pace(0)
	}
	return nil
}

// compactAll compacts the epochs between each snapshot and the next. The current epoch still gets records, and is left alone.
func (c *collector) compactAll() error {
	compacted := map[span]bool{}
	needed := bitmap{}
	for i, e := range c.began.Snapshots {
		// A record serves the snapshots up to its own epoch, and none that is later.
		needed = union(needed, e.used)

		s := span{e.Epoch, c.epochOf(i + 1)}
		if !c.compacted[s] {
			if err := c.compact(s, needed); err != nil {
				return err
			}
		}
		compacted[s] = c.compacted[s] || !c.lacksSpace
	}

	c.compacted = compacted
	return nil
}

// compact keeps only the earliest record of each block in a span, and only for the needed extents. No snapshot begins inside the
// span, so none can read a later record.
func (c *collector) compact(s span, needed bitmap) error {
	// A moved record must stay ahead of the later ones that remain in other packs. It may take the span's first epoch, because
	// its block did not change between that and its own.
	target := openPack{epoch: s.start}

	seen := bitmap{}
	for _, pack := range c.packsIn(s) {
		h, exists, err := c.fetchHeader(pack)
		if err != nil {
			return err
		}

		var live []int
		for i, r := range h.records {
			if !seen.has(r.block) && needed.has(c.layout.extentOf(r.block)) {
				live = append(live, i)
			}
			seen.add(r.block)
		}
		if !exists || c.isWorthKeeping(h, len(live), s) {
			continue
		}

		err = c.evacuate(pack, h, live, &target)
		if errors.Is(err, ErrNoSpace) {
			c.lacksSpace = true
		} else if err != nil {
			return err
		}
	}

	return nil
}

// isWorthKeeping reports whether a pack is at least three quarters full of live records.
func (c *collector) isWorthKeeping(h header, live int, s span) bool {
	capacity := int(c.layout.blocksPerExtent())
	if h.epoch == s.start {
		capacity = len(h.records) // or the last pack of each run would be moved again by the next
	}
	return 4*live >= 3*capacity
}

// evacuate moves the live records of a pack, and then frees it. A crash in between leaves equal records in both places.
func (c *collector) evacuate(pack int64, h header, live []int, target *openPack) error {
	var blocks []savedBlock
	if len(live) > 0 {
		start := c.layout.pack(pack).Offset
		data, damage, err := c.fetch(start, int64(slices.Max(live)+1)*c.layout.BlockSize)
		if err != nil {
			return err
		}

		for _, i := range live {
			place := Range{c.layout.recordOffset(pack, i), c.layout.BlockSize}
			if damage.touches(place.Offset, place.Length) {
				return nil // a copy would hide the damage, and rule out its repair
			}
			blocks = append(blocks, savedBlock{h.records[i], place.in(data, start)})
		}
	}

	defer c.pace(int64(len(blocks)) * c.layout.BlockSize)
	return c.locked(func() error {
		if err := c.appendRecords(target, blocks, func(int64, location) {}); err != nil {
			return err
		}
		return c.freePack(pack)
	})
}
