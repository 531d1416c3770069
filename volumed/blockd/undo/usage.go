package undo

import "slices"

// Usage describes the disk space of the snapshots, in bytes.
type Usage struct {
	// Size is the result of HistorySize.
	Size int64
	// DataMax is the size of the used extents of the largest snapshot.
	DataMax int64
	// Frees has, by ID, the space that only one snapshot needs. The collector may free less, because it leaves a pack in place
	// that is mostly needed.
	Frees map[uint64]int64
	// Costs has an element for each selection that was passed to Measure.
	Costs []Cost
}

// Cost is the space that some snapshots would need if all others were deleted, in bytes.
type Cost struct {
	Records   int64 // the old content of overwritten blocks
	Pinned    int64 // the extents that the snapshots use
	Discarded int64 // those of them that the present data no longer uses
	// Largest is the ID of the snapshot that accounts for most of that, or 0.
	Largest uint64
}

// Total returns the space beyond that of the present data.
func (c Cost) Total() int64 { return c.Records + c.Discarded }

// DataSize returns the bytes of the extents that the present data uses. It never waits for the device.
func (l *Log) DataSize() int64 {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return l.used.countOutside(nil) * l.layout.ExtentSize
}

// HistorySize returns the bytes of the packs, and of the extents that only snapshots use. It reads nothing.
func (l *Log) HistorySize() int64 {
	l.changing.Lock()
	defer l.changing.Unlock()

	extents := l.pinned.countOutside(l.used)
	for _, epoch := range l.packs.epochs {
		if epoch != 0 {
			extents++
		}
	}
	return extents * l.layout.ExtentSize
}

// GrowthSince returns the bytes that the data and the history have newly taken since a snapshot, or 0 if that does not exist. Deleting
// data takes none. It reads nothing.
func (l *Log) GrowthSince(id uint64) int64 {
	l.changing.Lock()
	defer l.changing.Unlock()

	i := l.root.position(id)
	if i < 0 {
		return 0
	}

	e := l.root.Snapshots[i]
	extents := union(l.used, usedByAny(l.root.Snapshots[i:])).countOutside(e.used)
	for _, epoch := range l.packs.epochs {
		if epoch >= e.Epoch {
			extents++
		}
	}
	return extents * l.layout.ExtentSize
}

// Measure reads all headers, and returns the space of each snapshot and of some selections of snapshots. The data may be in use
// meanwhile.
func (l *Log) Measure(selections ...func(id uint64) bool) (Usage, error) {
	l.collecting.Lock()
	defer l.collecting.Unlock()

	l.mutex.Lock()
	snapshots, used := l.root.Snapshots, l.used.clone()
	l.mutex.Unlock()

	var tallies []*tally
	for _, isSelected := range selections {
		tallies = append(tallies, &tally{layout: l.layout, isSelected: isSelected, used: used})
	}

	usage := l.measureExtents(snapshots, used)
	var earlier, previous bitmap // the extents of all earlier snapshots, and the records of the last one
	for i, e := range snapshots {
		blocks, err := l.blocksSavedFor(snapshots[i:])
		if err != nil {
			return Usage{}, err
		}

		// Without this snapshot, the previous one would take over the records that it lacks and needs.
		inherited := l.layout.within(blocks, earlier).countOutside(previous)
		usage.Frees[e.ID] += (blocks.countOutside(nil) - inherited) * l.layout.BlockSize

		earlier, previous = union(earlier, e.used), blocks
		for _, t := range tallies {
			t.add(e, blocks)
		}
	}

	for _, t := range tallies {
		t.cost.Pinned = t.pinned.countOutside(nil) * l.layout.ExtentSize
		t.cost.Discarded = t.pinned.countOutside(used) * l.layout.ExtentSize
		usage.Costs = append(usage.Costs, t.cost)
	}

	usage.Size = l.HistorySize()
	return usage, nil
}

// measureExtents returns the part of a Usage that follows from the bitmaps.
func (l *Log) measureExtents(snapshots []entry, used bitmap) Usage {
	// later[i] has the extents that are in use after snapshot i.
	later := make([]bitmap, len(snapshots))
	for i, e := range slices.Backward(snapshots) {
		later[i] = used
		if e.used.countOutside(used) > 0 {
			used = union(used, e.used)
		}
	}

	usage := Usage{Frees: map[uint64]int64{}}
	var earlier bitmap
	for i, e := range snapshots {
		usage.Frees[e.ID] = e.used.countOutside(union(earlier, later[i])) * l.layout.ExtentSize
		usage.DataMax = max(usage.DataMax, e.used.countOutside(nil)*l.layout.ExtentSize)
		earlier = union(earlier, e.used)
	}
	return usage
}

// blocksSavedFor returns the blocks with a record between the first of some snapshots and the next. The caller holds collecting.
func (l *Log) blocksSavedFor(snapshots []entry) (bitmap, error) {
	epochs := since(snapshots[0].Epoch)
	if len(snapshots) > 1 {
		epochs.end = snapshots[1].Epoch
	}

	blocks := bitmap{}
	return blocks, l.visitRecords(epochs, func(block int64, _ location) { blocks.add(block) })
}

// tally computes the Cost of a selection by the collector's rules.
type tally struct {
	layout     Layout
	isSelected func(id uint64) bool
	used       bitmap // by the present data

	cost     Cost
	pinned   bitmap // by the selected snapshots so far
	shareMax int64  // of cost.Largest

	// These describe the last selected snapshot.
	id    uint64
	saved bitmap
	share int64
}

// add takes the next snapshot, with the blocks that were saved while it was the newest.
func (t *tally) add(e entry, blocks bitmap) {
	if t.isSelected(e.ID) {
		t.pinned = union(t.pinned, e.used)
		t.id = e.ID
		t.saved = bitmap{}
		t.share = e.used.countOutside(t.used) * t.layout.ExtentSize
	}
	if t.id == 0 {
		return // no selected snapshot is that old
	}

	needed := t.layout.within(blocks, t.pinned)
	bytes := needed.countOutside(t.saved) * t.layout.BlockSize
	t.share += bytes
	t.cost.Records += bytes

	// Pages are shared with the other tallies, and so never changed in place.
	for number, p := range needed {
		if earlier := t.saved[number]; earlier != nil {
			p = new(*p)
			p.merge(earlier)
		}
		t.saved[number] = p
	}

	if t.share > t.shareMax {
		t.shareMax = t.share
		t.cost.Largest = t.id
	}
}
