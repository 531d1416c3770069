package undo

import "slices"

// savedBlock is a record together with its content.
type savedBlock struct {
	record
	content []byte
}

// unsaved returns the blocks that must be saved before a range changes. The caller holds changing.
func (l *Log) unsaved(r Range) (blocks []int64) {
	for block := range r.split(l.layout.BlockSize) {
		if l.pinned.has(l.layout.extentOf(block)) && !l.saved.has(block) {
			blocks = append(blocks, block)
		}
	}
	return blocks
}

// withOldContent calls change with the present content of the unsaved blocks that affected lists in ascending order.
//
// It holds changing from the last call of affected until change has returned, so that no snapshot falls between the two. It
// releases the lock while it reads, so that other writes do not wait for the disk.
func (l *Log) withOldContent(affected func() ([]int64, error), change func(old []savedBlock) error) error {
	l.changing.Lock()
	defer l.changing.Unlock()

	fetched := map[int64]savedBlock{}
	for l.failure == nil {
		blocks, err := affected()
		if err != nil {
			return err
		}

		var old []savedBlock
		var missing []int64
		for _, block := range blocks {
			if b, ok := fetched[block]; ok {
				old = append(old, b)
			} else {
				missing = append(missing, block)
			}
		}
		if len(missing) == 0 {
			return change(old)
		}

		epoch := l.root.Epoch
		if err := l.fetchUnlocked(missing, fetched); err != nil {
			return err
		}

		// A block that is still unsaved in the same epoch has not changed. After a new epoch has begun, that is unknown.
		if l.root.Epoch != epoch {
			clear(fetched)
		}
	}

	return l.failure
}

// fetchUnlocked releases changing while it reads blocks. A damaged block counts as lost, because a write must not wait for a
// repair, and is the only remedy for a sector that has no intact copy.
func (l *Log) fetchUnlocked(blocks []int64, fetched map[int64]savedBlock) error {
	isSequential := slices.ContainsFunc(blocks, l.continuesRun)
	l.changing.Unlock()
	defer l.changing.Lock()

	start := l.layout.block(blocks[0]).Offset
	end := l.layout.block(blocks[len(blocks)-1]).end()
	for extent, part := range (Range{start, end - start}).split(l.layout.ExtentSize) {
		data, damage, err := l.fetch(part.Offset, part.Length)
		if err != nil {
			return err
		}

		for _, block := range blocks {
			if place := l.layout.block(block); l.layout.extentOf(block) == extent {
				isLost := damage.touches(place.Offset, place.Length)
				fetched[block] = savedBlock{record{block, isLost}, place.in(data, part.Offset)}
			}
		}
	}

	if isSequential {
		l.device.Prefetch(end, l.layout.ExtentSize)
	}
	return nil
}

// continuesRun reports whether saving a block should prefetch the following ones. A database overwrites its log in order, and
// each commit would otherwise wait for a read. Two prefetches in each extent stay ahead of such a writer.
func (l *Log) continuesRun(block int64) bool {
	const runMin = 8 // longer than a database's page
	if block%divideUp(l.layout.blocksPerExtent(), 2) != 0 || block < 2*runMin {
		return false
	}

	// The nearest blocks may belong to the same write, and so be unsaved.
	for earlier := block - 2*runMin; earlier < block-runMin; earlier++ {
		if !l.saved.has(earlier) {
			return false
		}
	}
	return true
}

// save adds records to the current epoch. The caller holds changing.
func (l *Log) save(blocks []savedBlock) error {
	if err := l.noteLost(blocks, l.root.Epoch); err != nil {
		return err
	}

	return l.appendRecords(&l.open, blocks, func(block int64, at location) {
		l.saved.add(block)
		for _, x := range l.indexes {
			l.noteSaved(x, block, at)
		}
	})
}

// noteLost marks the snapshots that may need a lost record of an epoch.
func (l *Log) noteLost(blocks []savedBlock, epoch uint64) error {
	for _, b := range blocks {
		isAffected := func(e entry) bool {
			return !e.MayLackBlocks && e.Epoch <= epoch && e.used.has(l.layout.extentOf(b.block))
		}
		if !b.isLost || !slices.ContainsFunc(l.root.Snapshots, isAffected) {
			continue
		}

		next := l.root.clone()
		for i, e := range next.Snapshots {
			if isAffected(e) {
				next.Snapshots[i].MayLackBlocks = true
			}
		}
		if err := l.commit(next); err != nil {
			return err
		}
	}

	return nil
}
