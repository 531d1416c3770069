package store

import (
	"encoding/binary"
	"fmt"
	"iter"
	"maps"
	"slices"
)

const (
	tablePageSize  = 4096
	extentsPerPage = tablePageSize / 8
)

// extentTable holds, for each extent of the image, an index that is no lower than that of the last applied entry that
// changed it. Zero means that no entry has: the extent holds zeros, whatever its files say. A torn write of the table is
// harmless, because replay marks the extents again.
type extentTable struct {
	size    int64 // of an extent
	changed []uint64
	total   uint64         // the sum of changed, which may wrap around
	dirty   map[int64]bool // by page number
}

type tablePage struct {
	offset int64
	data   []byte
}

// tableWord returns an index as the table stores it: in 48 bits, above a ones' complement sum (RFC 1071). The result is
// never 0, so a hole in the file does not pass for an extent that was never written.
func tableWord(extent int64, index uint64) uint64 {
	return index<<16 | ((index+uint64(extent))%0xffff + 1)
}

// load reads the table of a checkpoint, and returns how many words are damaged. Their extents count as changed at the index
// newest.
func (t *extentTable) load(file File, c *checkpoint, newest uint64) (damaged int64, err error) {
	count := c.Extents
	raw := make([]byte, count*8)
	if err := file.Read(raw, 0); err != nil {
		return 0, fmt.Errorf("read extent table: %w", err)
	}

	t.changed = make([]uint64, count)
	for extent := range count {
		word := binary.LittleEndian.Uint64(raw[extent*8:])
		if index := word >> 16; word == tableWord(extent, index) {
			t.changed[extent] = index
			t.total += index
			continue
		}

		t.mark(extent, newest)
		damaged++
	}

	// Indexes only grow, so a lower sum means that the disk has lost a write. Any word may be the stale one.
	if damaged == 0 && int64(t.total-c.ExtentsTotal) < 0 {
		for extent := range count {
			t.mark(extent, newest)
		}
		damaged++
	}

	// The table is ahead of the checkpoint, so the sync of its pages may have failed.
	if t.total != c.ExtentsTotal {
		for page := range (count + extentsPerPage - 1) / extentsPerPage {
			t.dirty[page] = true
		}
	}

	return damaged, nil
}

func (t *extentTable) get(extent int64) uint64 {
	if extent >= int64(len(t.changed)) {
		return 0
	}
	return t.changed[extent]
}

func (t *extentTable) mark(extent int64, index uint64) {
	length := int64(len(t.changed))
	if extent >= length {
		t.changed = append(t.changed, make([]uint64, extent+1-length)...)
	}

	// The pages that were skipped are written too, because the file must have no holes.
	for page := min(length, extent) / extentsPerPage; page <= extent/extentsPerPage; page++ {
		t.dirty[page] = true
	}

	if index > t.changed[extent] {
		t.total += index - t.changed[extent]
		t.changed[extent] = index
	}
}

func (t *extentTable) takeDirty() (pages []tablePage) {
	for _, number := range slices.Sorted(maps.Keys(t.dirty)) {
		page := tablePage{offset: number * tablePageSize}
		for i := range int64(extentsPerPage) {
			extent := number*extentsPerPage + i
			page.data = binary.LittleEndian.AppendUint64(page.data, tableWord(extent, t.get(extent)))
		}
		pages = append(pages, page)
	}

	clear(t.dirty)
	return pages
}

// span is a range of bytes.
type span struct{ offset, length int64 }

// in returns the span's part of p, which holds the device's bytes from start on.
func (s span) in(p []byte, start int64) []byte { return p[s.offset-start:][:s.length] }

func (s span) contains(offset int64) bool { return offset >= s.offset && offset < s.offset+s.length }

// intersect returns the common part of two spans, whose length is 0 if there is none.
func (s span) intersect(other span) span {
	start := max(s.offset, other.offset)
	end := min(s.offset+s.length, other.offset+other.length)
	return span{start, max(0, end-start)}
}

func (t *extentTable) spanOf(extent int64) span { return span{extent * t.size, t.size} }

// split returns the extents that a range of bytes touches, each with its part of the range.
func (t *extentTable) split(offset, length int64) iter.Seq2[int64, span] {
	return func(yield func(int64, span) bool) {
		for start := offset; start < offset+length; {
			extent := start / t.size
			end := min(offset+length, (extent+1)*t.size)
			if !yield(extent, span{start, end - start}) {
				return
			}
			start = end
		}
	}
}

// Changed returns an index that is no lower than that of the last change to an extent, or 0 if it was never written.
func (s *Store) Changed(extent int64) uint64 { return s.extents.get(extent) }

// NextChange returns the first extent at or after from that may have changed since an index, and the index of that
// change. The index is 0 if there is no such extent.
func (s *Store) NextChange(from int64, since uint64) (extent int64, index uint64) {
	for extent = from; extent < int64(len(s.extents.changed)); extent++ {
		index = s.extents.changed[extent]
		if index > since {
			return extent, index
		}
	}
	return 0, 0
}
