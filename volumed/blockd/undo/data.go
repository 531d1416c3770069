package undo

// Read fills p with the present data. It does not wait for any change.
func (l *Log) Read(p []byte, offset int64) error {
	whole := Range{offset, int64(len(p))}
	if !whole.fits(l.layout.HistoryStart) {
		return ErrRange
	}

	for extent, part := range whole.split(l.layout.ExtentSize) {
		isUsed, err := l.isUsed(extent)
		if err != nil {
			return err
		}

		if !isUsed {
			clear(part.in(p, offset))
		} else if err := l.device.Read(part.in(p, offset), part.Offset); err != nil {
			return err
		}
	}

	return nil
}

func (l *Log) isUsed(extent int64) (bool, error) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return l.used.has(extent), l.checkLive()
}

// checkLive fails while the data is a mixture of two instants.
func (l *Log) checkLive() error {
	if l.root.Intent.IsPending() {
		return ErrRollingBack
	}
	return nil
}

// Write changes at most an extent's size of data, atomically. The change is durable after the device's next flush. After
// ErrNoSpace, the data is unchanged.
func (l *Log) Write(p []byte, offset int64) error {
	whole := Range{offset, int64(len(p))}
	if !whole.fits(l.layout.HistoryStart) || whole.Length > l.layout.ExtentSize {
		return ErrRange
	}

	affected := func() (blocks []int64, err error) {
		for extent, part := range whole.split(l.layout.ExtentSize) {
			if !l.used.has(extent) {
				part = l.layout.extent(extent) // beginUsing will zero all of it
			}
			blocks = append(blocks, l.unsaved(part)...)
		}
		return blocks, l.checkLive()
	}

	return l.withOldContent(affected, func(old []savedBlock) error {
		if err := l.save(old); err != nil {
			return err
		}
		for extent := range whole.split(l.layout.ExtentSize) {
			if err := l.beginUsing(extent); err != nil {
				return err
			}
		}
		return l.write(p, offset)
	})
}

// beginUsing sets the used bit of an extent, without changing what the extent reads as.
func (l *Log) beginUsing(extent int64) error {
	if l.used.has(extent) {
		return nil
	}

	// The extent may have kept discarded data for a snapshot.
	if err := l.zero(l.layout.extent(extent)); err != nil {
		return err
	}

	content := l.used.page(extent / bitsPerPage)
	content.add(extent)
	return l.storeUsed(extent/bitsPerPage, content)
}

// storeUsed replaces a page of the used bitmap. The caller holds changing.
//
// Only the first bit in an extent of the bitmap needs space. If just one copy gets that, the copies disagree about an extent of
// zeros, which reads the same either way.
func (l *Log) storeUsed(number int64, content page) error {
	for each := range copies {
		if err := l.write(content[:], l.layout.usedBitmap(each).Offset+number*sectorSize); err != nil {
			return err
		}
	}

	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.used.setPage(number, content)
	return nil
}

// Zero is like Write with zeros, but has no limit on the length, and is atomic only within each extent. Zeroing whole extents
// copies nothing and needs no space.
//
// A file system uses the same request to discard free space and to zero a file, so no part of it may be ignored.
func (l *Log) Zero(offset, length int64) error {
	whole := Range{offset, length}
	if !whole.fits(l.layout.HistoryStart) {
		return ErrRange
	}

	size := l.layout.ExtentSize
	start := min(divideUp(offset, size)*size, whole.end())
	end := max(start, whole.end()/size*size)

	// The whole extents come first, because they may free the space that the edges need.
	for number, part := range (Range{start, end - start}).split(bitsPerPage * size) {
		if err := l.locked(func() error { return l.discard(number, part) }); err != nil {
			return err
		}
	}

	if err := l.zeroPart(Range{offset, start - offset}); err != nil {
		return err
	}
	return l.zeroPart(Range{end, whole.end() - end})
}

// discard zeroes whole extents within one page of the used bitmap. Those that a snapshot uses keep their data where it is.
func (l *Log) discard(number int64, extents Range) error {
	if err := l.checkLive(); err != nil {
		return err
	}

	content := l.used.page(number)
	for extent := range extents.split(l.layout.ExtentSize) {
		content.remove(extent)
	}
	if content == l.used.page(number) {
		return nil
	}

	if err := l.storeUsed(number, content); err != nil {
		return err
	}
	return l.freeExtents(extents)
}

// freeExtents frees the extents of a range that neither the data nor a snapshot uses. The caller holds changing.
func (l *Log) freeExtents(extents Range) error {
	var unneeded []Range
	for extent, part := range extents.split(l.layout.ExtentSize) {
		if !l.used.has(extent) && !l.pinned.has(extent) {
			unneeded = appendRange(unneeded, part)
		}
	}

	for _, part := range unneeded {
		if err := l.zero(part); err != nil {
			return err
		}
	}
	return nil
}

// zeroPart zeroes less than one extent.
func (l *Log) zeroPart(part Range) error {
	if part.Length == 0 {
		return nil
	}

	extent := part.Offset / l.layout.ExtentSize
	affected := func() (blocks []int64, err error) {
		if l.used.has(extent) {
			blocks = l.unsaved(part)
		}
		return blocks, l.checkLive()
	}

	return l.withOldContent(affected, func(old []savedBlock) error {
		// A file system discards the same free space again and again, which must not fill the history with zeros.
		var changed []savedBlock
		for _, b := range old {
			if b.isLost || !isZero(b.content) {
				changed = append(changed, b)
			}
		}

		blocks := divideUp(part.end(), l.layout.BlockSize) - part.Offset/l.layout.BlockSize
		isAllZero := int64(len(old)) == blocks && len(changed) == 0
		if isAllZero || !l.used.has(extent) {
			return nil
		}

		if err := l.save(changed); err != nil {
			return err
		}
		return l.zero(part)
	})
}

// Freeze holds up all changes while it calls capture, which can then take a consistent view of the device by other means. In that
// view, the data has zeros in the extents for which isUsed is false. isUsed stays valid after the call.
func (l *Log) Freeze(capture func(isUsed func(extent int64) bool) error) error {
	return l.locked(func() error {
		if err := l.root.Intent.checkSettled(); err != nil {
			return err
		}
		return capture(l.used.clone().has)
	})
}
