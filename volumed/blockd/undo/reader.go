package undo

import (
	"errors"
	"iter"
	"slices"
)

// Reader reads one snapshot while the data goes on changing.
type Reader struct {
	log   *Log
	entry entry
	index *index // replaced under both collecting and changing
}

// OpenReader reads the headers of all records since a snapshot. It also opens an untrusted snapshot, so the caller has to check
// Reader.Snapshot. The caller closes the result.
func (l *Log) OpenReader(id uint64) (*Reader, error) {
	l.collecting.Lock()
	defer l.collecting.Unlock()

	e, err := l.currentRoot().find(id)
	if err != nil {
		return nil, err
	}

	r := &Reader{log: l}
	r.index, err = l.openIndex(e.Epoch)
	if err != nil {
		return nil, err
	}

	// A header may have turned out to be lost.
	r.entry, err = l.currentRoot().find(id)
	if err != nil {
		r.Close()
		return nil, err
	}

	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.readers[r] = true
	return r, nil
}

// IsBeingRead reports whether a snapshot has an open Reader. It never waits for the device.
func (l *Log) IsBeingRead(id uint64) bool {
	l.mutex.Lock()
	defer l.mutex.Unlock()

	for r := range l.readers {
		if r.entry.ID == id {
			return true
		}
	}
	return false
}

// Snapshot describes the snapshot as it was when the Reader was opened.
func (r *Reader) Snapshot() Snapshot { return r.entry.describe() }

// Extents returns the extents, in ascending order, outside which the snapshot has only zeros.
func (r *Reader) Extents() []int64 { return slices.Collect(r.entry.used.all()) }

// Close releases the Reader, once its last Read has returned.
func (r *Reader) Close() {
	r.log.mutex.Lock()
	delete(r.log.readers, r)
	r.log.mutex.Unlock()

	r.log.changing.Lock()
	defer r.log.changing.Unlock()
	r.log.closeIndex(r.index)
}

// Read fills p with whole sectors of the snapshot. It may be called concurrently. It returns ErrNotFound once the snapshot has been
// deleted, ErrUntrusted if it has become untrusted since OpenReader, and ErrLostBlock or a *DamageError for data that is missing.
func (r *Reader) Read(p []byte, offset int64) error {
	whole := Range{offset, int64(len(p))}
	if !whole.fits(r.entry.Size) {
		return ErrRange
	}

	for extent, part := range whole.split(r.log.layout.ExtentSize) {
		if !r.entry.used.has(extent) {
			clear(part.in(p, offset))
		} else if err := r.fill(part.in(p, offset), part); err != nil {
			return err
		}
	}
	return nil
}

// errMoved means that the place of a record is unknown, so the index must be built again.
var errMoved = errors.New("the record has moved")

// fill reads a part of one used extent.
func (r *Reader) fill(p []byte, part Range) error {
	for {
		sources, x, err := r.locate(part)
		if err == errMoved {
			if err := r.reindex(x); err != nil {
				return err
			}
			continue
		}
		if err != nil {
			return err
		}

		failure := r.gather(p, sources)

		// During the read, a block may have been saved and overwritten, or its pack freed and used again.
		sourcesNow, indexNow, err := r.locate(part)
		if err == nil && indexNow == x && slices.Equal(sources, sourcesNow) {
			return failure
		}
	}
}

// locate returns the ranges of the device that make up a part of the snapshot, and the index that says so. A block without a
// record has not changed since the snapshot.
func (r *Reader) locate(part Range) (sources []Range, x *index, err error) {
	l := r.log
	l.changing.Lock()
	defer l.changing.Unlock()

	current, err := l.root.find(r.entry.ID)
	if err != nil {
		return nil, nil, err
	}
	if current.IsUntrusted && !r.Snapshot().IsUntrusted {
		return nil, nil, ErrUntrusted
	}

	for block, source := range part.split(l.layout.BlockSize) {
		if r.index.saved.has(block) {
			at, isKnown := r.index.find(block)
			if !isKnown {
				return nil, r.index, errMoved
			}
			if at.isLost() {
				return nil, nil, ErrLostBlock
			}
			source.Offset = l.layout.recordOffset(at.pack(), at.position()) + source.Offset%l.layout.BlockSize
		}
		sources = appendRange(sources, source)
	}

	return sources, r.index, nil
}

// gather fills p with ranges of the device, one after the other.
func (r *Reader) gather(p []byte, sources []Range) error {
	for _, source := range sources {
		for _, part := range source.split(r.log.layout.ExtentSize) {
			if err := r.log.device.Read(p[:part.Length], part.Offset); err != nil {
				return err
			}
			p = p[part.Length:]
		}
	}
	return nil
}

// reindex replaces a stale index. It waits for the collector, so each run of Collect causes it at most once.
func (r *Reader) reindex(stale *index) error {
	l := r.log
	l.collecting.Lock()
	defer l.collecting.Unlock()

	if r.index != stale {
		return nil // a concurrent read has done it
	}

	l.changing.Lock()
	l.dropLocations(stale)
	l.changing.Unlock()

	fresh, err := l.openIndex(r.entry.Epoch)
	if err != nil {
		return err
	}

	l.changing.Lock()
	defer l.changing.Unlock()
	l.closeIndex(stale)
	r.index = fresh
	return nil
}

// Difference returns ranges, in ascending order, outside which two trusted snapshots are equal. A snapshot counts as zeros beyond its
// size. Difference reads only the headers between the two. If second is 0, it stands for the present data, which nothing may
// change meanwhile.
func (l *Log) Difference(first, second uint64) (iter.Seq[Range], error) {
	l.collecting.Lock()
	defer l.collecting.Unlock()

	a, b, err := l.findPair(first, second)
	if err != nil {
		return nil, err
	}

	blocks := bitmap{}
	err = l.visitRecords(span{min(a.Epoch, b.Epoch), max(a.Epoch, b.Epoch)}, func(block int64, _ location) { blocks.add(block) })
	if err != nil {
		return nil, err
	}

	// A header may have turned out to be lost.
	if _, _, err := l.findPair(first, second); err != nil {
		return nil, err
	}

	// Discarding an extent leaves no record, and neither does filling one that no snapshot uses.
	for extent := range union(a.used, b.used).all() {
		if a.used.has(extent) != b.used.has(extent) {
			for block := range l.layout.extent(extent).split(l.layout.BlockSize) {
				blocks.add(block)
			}
		}
	}

	return l.rangesOf(blocks), nil
}

// rangesOf yields the runs of some blocks. A list of them could take many times the memory of the bitmap.
func (l *Log) rangesOf(blocks bitmap) iter.Seq[Range] {
	return func(yield func(Range) bool) {
		var run Range
		for block := range blocks.all() {
			next := l.layout.block(block)
			if next.Offset == run.end() {
				run.Length += next.Length
				continue
			}

			if run.Length > 0 && !yield(run) {
				return
			}
			run = next
		}

		if run.Length > 0 {
			yield(run)
		}
	}
}

func (l *Log) findPair(first, second uint64) (a, b entry, err error) {
	l.mutex.Lock()
	defer l.mutex.Unlock()

	a, err = l.root.findTrusted(first)
	switch {
	case err != nil:
	case second == 0:
		b = entry{Epoch: l.root.Epoch + 1, used: l.used.clone()}
	default:
		b, err = l.root.findTrusted(second)
	}
	return a, b, err
}
