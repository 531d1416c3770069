package undo

import "slices"

// RewriteLost overwrites the lost sectors of an extent that only the history uses, after recording the loss. Only a write repairs a lost
// sector, and the file system never writes there. RewriteLost does nothing to the present data, or while a sector may still be repaired.
func (l *Log) RewriteLost(extent int64) error {
	if isUsed, _ := l.isUsed(extent); isUsed { // a rollback does not matter here
		return nil
	}

	l.collecting.Lock()
	defer l.collecting.Unlock()

	place := l.layout.extent(extent)
	if _, damage, err := l.fetch(place.Offset, place.Length); damage == nil || !damage.IsPermanent {
		return err
	}

	// Reading a lost header distrusts its snapshots, and clears it.
	if place.Offset >= l.layout.groups().Offset {
		if err := l.visitRecords(since(0), func(int64, location) {}); err != nil {
			return err
		}
	}

	// A write may have repaired a sector meanwhile, and must not be destroyed. So this rare read holds up the changes.
	return l.locked(func() error {
		data, damage, err := l.fetch(place.Offset, place.Length)
		switch {
		case damage == nil || !damage.IsPermanent:
			return err
		case place.Offset < l.layout.HistoryStart:
			return l.rewriteDiscarded(place, data, damage)
		case place.Offset < l.layout.usedBitmap(0).Offset:
			return l.rewriteRoot(place)
		case place.Offset < l.layout.groups().Offset:
			return l.rewriteBitmap(damage)
		}
		return l.rewriteGroup(place, damage)
	})
}

// rewriteDiscarded repairs an extent of the data that is kept for snapshots.
func (l *Log) rewriteDiscarded(place Range, data []byte, damage *DamageError) error {
	// A rollback puts blocks back before it sets their used bits.
	if l.used.has(place.Offset/l.layout.ExtentSize) || l.root.Intent.IsPending() {
		return nil
	}

	var lost []savedBlock
	for _, block := range l.unsaved(place) {
		if part := l.layout.block(block); damage.touches(part.Offset, part.Length) {
			lost = append(lost, savedBlock{record{block, true}, part.in(data, place.Offset)})
		}
	}

	if err := l.save(lost); err != nil {
		return err
	}
	return l.zeroSectors(damage.Sectors)
}

func (l *Log) rewriteRoot(place Range) error {
	raw := make([]byte, place.Length)
	copy(raw, l.root.encode())
	return l.write(raw, place.Offset)
}

// rewriteBitmap writes the lost pages of a bitmap again from memory.
func (l *Log) rewriteBitmap(damage *DamageError) error {
	first := l.layout.usedBitmap(0)
	number := int((damage.Sectors[0] - first.Offset) / first.Length)

	content, err := l.bitmapIn(number)
	if err != nil {
		return err
	}

	for _, sector := range damage.Sectors {
		p := content.page((sector - l.layout.usedBitmap(number).Offset) / sectorSize)
		if err := l.write(p[:], sector); err != nil {
			return err
		}
	}
	return nil
}

// bitmapIn returns the content for one of the places of Layout.usedBitmap. If that content is a guess, it distrusts the snapshot
// for good, because a later Log could no longer tell.
func (l *Log) bitmapIn(number int) (bitmap, error) {
	i := slices.IndexFunc(l.root.Snapshots, func(e entry) bool { return e.Slot == number-copies })
	switch {
	case number < copies:
		return l.used, nil
	case i < 0:
		return nil, nil
	}

	next := l.root.clone()
	e := &next.Snapshots[i]
	e.IsUntrusted = e.IsUntrusted || e.isDamaged
	return e.used, l.commit(next)
}

// rewriteGroup repairs a table or a pack.
func (l *Log) rewriteGroup(place Range, damage *DamageError) error {
	group := (place.Offset - l.layout.groups().Offset) / l.layout.groupSize()
	firstPack := group * l.layout.packsPerGroup()

	if place == l.layout.table(group) {
		isInUse := func(sector int64) bool { return !l.packs.isFree(firstPack + (sector-place.Offset)/sectorSize) }
		return l.zeroSectors(slices.DeleteFunc(damage.Sectors, isInUse))
	}

	pack := firstPack + (place.Offset-l.layout.pack(firstPack).Offset)/l.layout.ExtentSize
	if err := l.markLost(pack, damage); err != nil {
		return err
	}
	return l.zeroSectors(damage.Sectors)
}

// markLost notes in a pack's header which of its records are damaged.
func (l *Log) markLost(pack int64, damage *DamageError) error {
	raw := make([]byte, sectorSize)
	if err := l.device.Read(raw, l.layout.header(pack).Offset); err != nil {
		return err
	}

	h, err := decodeHeader(raw, l.layout)
	if err != nil || len(h.records) == 0 {
		return err
	}

	var lost []savedBlock
	for i := range h.records {
		if damage.touches(l.layout.recordOffset(pack, i), l.layout.BlockSize) {
			h.records[i].isLost = true
			lost = append(lost, savedBlock{record: h.records[i]})
		}
	}

	if err := l.noteLost(lost, h.epoch); err != nil {
		return err
	}

	// The open pack would write its old header again, and the readers still take the records for intact.
	if l.open.exists && l.open.number == pack {
		l.open.records = h.records
	}
	for _, x := range l.indexes {
		x.freed.add(pack)
	}
	return l.write(h.encode(), l.layout.header(pack).Offset)
}

// zeroSectors keeps the extent allocated, even if it zeroes all of it.
func (l *Log) zeroSectors(sectors []int64) error {
	for _, sector := range sectors {
		if err := l.zero(Range{sector, sectorSize}); err != nil {
			return err
		}
	}
	return nil
}
