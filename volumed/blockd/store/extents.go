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
	// The table exists only for the regions of the device that have been written, both in memory and in its file.
	pagesPerRegion   = 4
	extentsPerRegion = pagesPerRegion * extentsPerPage
)

// emptyMark is set beside the index of an extent that was discarded.
const emptyMark = 1 << 47

// extentTable holds, for each extent of the image, an index that is no lower than that of the last applied entry that
// changed it. Zero means that no entry has. Such an extent, and one with emptyMark, holds zeros whatever its files say,
// and takes no disk space. All others are allocated. A torn write of the table is harmless, because replay marks the
// extents again.
type extentTable struct {
	size      int64          // of an extent
	regions   []*region      // nil for those that were never written
	count     int64          // the extents up to the last one that was marked
	allocated int64          // the number of allocated extents
	total     uint64         // the sum of the indexes, which may wrap around
	dirty     map[int64]bool // by page number
}

type region [extentsPerRegion]uint64

func isAllocated(value uint64) bool { return value != 0 && value&emptyMark == 0 }

type tablePage struct {
	offset int64
	data   []byte
}

// tableWord returns a value as the table stores it: in 48 bits, above a ones' complement sum (RFC 1071). The result is
// never 0, so a hole in the file does not pass for an extent that was never written.
func tableWord(extent int64, value uint64) uint64 {
	return value<<16 | ((value+uint64(extent))%0xffff + 1)
}

// load reads the table of a checkpoint, and returns how many words are damaged. Their extents count as written at the index
// newest, because only an intact word may excuse missing data.
func (t *extentTable) load(file File, c *checkpoint, newest uint64) (damaged int64, err error) {
	var loaded []int64
	raw := make([]byte, extentsPerRegion*8)
	for first := int64(0); first < c.Extents; first += extentsPerRegion {
		if c.lacksRegion(first / extentsPerRegion) {
			continue
		}
		if err := file.Read(raw, first*8); err != nil {
			return 0, fmt.Errorf("read extent table: %w", err)
		}

		loaded = append(loaded, first)
		for extent := first; extent < min(first+extentsPerRegion, c.Extents); extent++ {
			word := binary.LittleEndian.Uint64(raw[(extent-first)*8:])
			if value := word >> 16; word == tableWord(extent, value) {
				t.set(extent, value)
				continue
			}

			t.mark(extent, newest)
			damaged++
		}
	}

	// Indexes only grow, so a lower sum means that the disk has lost a write. Any word may be the stale one.
	if damaged == 0 && int64(t.total-c.ExtentsTotal) < 0 {
		for _, first := range loaded {
			for extent := first; extent < min(first+extentsPerRegion, c.Extents); extent++ {
				t.mark(extent, newest)
			}
		}
		damaged++
	}

	// The table is ahead of the checkpoint, so the sync of its pages may have failed.
	if t.total != c.ExtentsTotal {
		for _, first := range loaded {
			t.touchRegion(first)
		}
	}

	return damaged, nil
}

func (c *checkpoint) lacksRegion(number int64) bool {
	return number/8 < int64(len(c.Gaps)) && c.Gaps[number/8]&(1<<(number%8)) != 0
}

// gaps returns a bitmap of the regions that do not exist.
func (t *extentTable) gaps() []byte {
	bitmap := make([]byte, (len(t.regions)+7)/8)
	for number, r := range t.regions {
		if r == nil {
			bitmap[number/8] |= 1 << (number % 8)
		}
	}
	return bitmap
}

func (t *extentTable) regionOf(extent int64) *region {
	if number := extent / extentsPerRegion; number < int64(len(t.regions)) {
		return t.regions[number]
	}
	return nil
}

// value returns the index of an extent together with its emptyMark.
func (t *extentTable) value(extent int64) uint64 {
	if r := t.regionOf(extent); r != nil {
		return r[extent%extentsPerRegion]
	}
	return 0
}

func (t *extentTable) get(extent int64) uint64 { return t.value(extent) &^ emptyMark }
func (t *extentTable) has(extent int64) bool   { return isAllocated(t.value(extent)) }

// newest returns the highest index of any extent.
func (t *extentTable) newest() (index uint64) {
	for extent := range t.count {
		index = max(index, t.get(extent))
	}
	return index
}

// set changes the table in memory.
func (t *extentTable) set(extent int64, value uint64) {
	number := extent / extentsPerRegion
	if missing := number + 1 - int64(len(t.regions)); missing > 0 {
		t.regions = append(t.regions, make([]*region, missing)...)
	}
	if t.regions[number] == nil {
		t.regions[number] = new(region)
	}

	if t.has(extent) {
		t.allocated--
	}
	if isAllocated(value) {
		t.allocated++
	}

	t.total += value&^emptyMark - t.get(extent)
	t.count = max(t.count, extent+1)
	t.regions[number][extent%extentsPerRegion] = value
}

// mark records that an extent was written, and markEmpty that it was discarded. The last call decides which of the two
// holds, even with a lower index: replay repeats entries that the table already shows.
func (t *extentTable) mark(extent int64, index uint64) { t.change(extent, max(index, t.get(extent))) }

func (t *extentTable) markEmpty(extent int64, index uint64) {
	t.change(extent, max(index, t.get(extent))|emptyMark)
}

func (t *extentTable) change(extent int64, value uint64) {
	if t.regionOf(extent) == nil { // a region must have no holes in the file
		t.touchRegion(extent)
	}

	t.dirty[extent/extentsPerPage] = true
	t.set(extent, value)
}

// touchRegion makes the next checkpoint write the whole region of an extent.
func (t *extentTable) touchRegion(extent int64) {
	for page := range int64(pagesPerRegion) {
		t.dirty[extent/extentsPerRegion*pagesPerRegion+page] = true
	}
}

// next returns the first extent in the range [from, end) whose value is wanted, or -1. No value of 0 may be wanted.
func (t *extentTable) next(from, end int64, isWanted func(value uint64) bool) int64 {
	for extent := from; extent < min(end, t.count); extent++ {
		r := t.regionOf(extent)
		if r == nil {
			extent += extentsPerRegion - 1 - extent%extentsPerRegion
		} else if isWanted(r[extent%extentsPerRegion]) {
			return extent
		}
	}
	return -1
}

// splitAllocated is like split, but skips the extents that are not allocated.
func (t *extentTable) splitAllocated(offset, length int64) iter.Seq2[int64, span] {
	return func(yield func(int64, span) bool) {
		end := (offset + length + t.size - 1) / t.size
		for extent := t.next(offset/t.size, end, isAllocated); extent >= 0; extent = t.next(extent+1, end, isAllocated) {
			part := t.spanOf(extent).intersect(span{offset, length})
			if part.length > 0 && !yield(extent, part) {
				return
			}
		}
	}
}

func (t *extentTable) takeDirty() (pages []tablePage) {
	for _, number := range slices.Sorted(maps.Keys(t.dirty)) {
		page := tablePage{offset: number * tablePageSize}
		for i := range int64(extentsPerPage) {
			extent := number*extentsPerPage + i
			page.data = binary.LittleEndian.AppendUint64(page.data, tableWord(extent, t.value(extent)))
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
	extent = s.extents.next(from, s.extents.count, func(value uint64) bool { return value&^emptyMark > since })
	if extent < 0 {
		return 0, 0
	}
	return extent, s.extents.get(extent)
}

// IsAllocated reports whether an extent takes disk space. Otherwise it holds zeros.
func (s *Store) IsAllocated(extent int64) bool { return s.extents.has(extent) }

// NextAllocated returns the first allocated extent at or after from, or -1.
func (s *Store) NextAllocated(from int64) int64 {
	return s.extents.next(from, s.extents.count, isAllocated)
}
