package undo

import "iter"

// sectorSize is the unit of a Device, in bytes.
const sectorSize = 512

// copies is how often the root and the used bitmap are stored. The live data depends on them.
const copies = 2

// Layout divides a device. All sizes are in bytes, and never change for a device.
//
// The data starts at offset 0. The history follows it, and has these parts, each of which starts at an extent:
//
//	the root, twice
//	the used bitmap, twice
//	SnapshotsMax slots, each for one snapshot's copy of the used bitmap
//	groups, each with a table that has one header in each sector, and then one pack for each header
type Layout struct {
	// BlockSize is the unit in which old content is saved. It is a multiple of 512.
	BlockSize int64
	// ExtentSize is the unit in which the device allocates space. An extent has at most 64 blocks.
	ExtentSize int64
	// HistoryStart limits the data to at most 2³¹ blocks, and HistoryEnd is the end of the device. Both are at an extent,
	// and at most 2²⁵ extents apart.
	HistoryStart, HistoryEnd int64
	// SnapshotsMax limits the snapshots. The root has one extent, of which a snapshot can take up to 1 KiB.
	SnapshotsMax int
}

func (y Layout) blocksPerExtent() int64     { return y.ExtentSize / y.BlockSize }
func (y Layout) extentOf(block int64) int64 { return block / y.blocksPerExtent() }
func (y Layout) extent(number int64) Range  { return Range{number * y.ExtentSize, y.ExtentSize} }
func (y Layout) block(number int64) Range   { return Range{number * y.BlockSize, y.BlockSize} }

func (y Layout) rootOffset(number int) int64 { return y.HistoryStart + int64(number)*y.ExtentSize }

// pagesFor returns the number of pages in a bitmap of the extents of so many bytes.
func (y Layout) pagesFor(size int64) int64 { return divideUp(size, y.ExtentSize*bitsPerPage) }

// usedBitmap returns the place of one copy of the used bitmap.
func (y Layout) usedBitmap(number int) Range {
	size := divideUp(y.pagesFor(y.HistoryStart)*sectorSize, y.ExtentSize) * y.ExtentSize
	return Range{y.rootOffset(copies) + int64(number)*size, size}
}

func (y Layout) slot(number int) Range { return y.usedBitmap(copies + number) }

func (y Layout) packsPerGroup() int64 { return y.ExtentSize / sectorSize }
func (y Layout) groupSize() int64     { return (1 + y.packsPerGroup()) * y.ExtentSize }

// groups returns the place of all groups.
func (y Layout) groups() Range {
	start := y.slot(y.SnapshotsMax).Offset
	return Range{start, (y.HistoryEnd - start) / y.groupSize() * y.groupSize()}
}

func (y Layout) packsMax() int64 { return y.groups().Length / y.groupSize() * y.packsPerGroup() }

func (y Layout) table(group int64) Range {
	return Range{y.groups().Offset + group*y.groupSize(), y.ExtentSize}
}

func (y Layout) header(pack int64) Range {
	table := y.table(pack / y.packsPerGroup())
	return Range{table.Offset + pack%y.packsPerGroup()*sectorSize, sectorSize}
}

func (y Layout) pack(pack int64) Range {
	table := y.table(pack / y.packsPerGroup())
	return Range{table.end() + pack%y.packsPerGroup()*y.ExtentSize, y.ExtentSize}
}

// recordOffset returns where the content of a pack's record starts.
func (y Layout) recordOffset(pack int64, position int) int64 {
	return y.pack(pack).Offset + int64(position)*y.BlockSize
}

func divideUp(a, b int64) int64 { return (a + b - 1) / b }

// fits reports whether the range consists of whole sectors below size.
func (r Range) fits(size int64) bool {
	isAligned := r.Offset%sectorSize == 0 && r.Length%sectorSize == 0
	isInside := r.Offset >= 0 && r.Length >= 0 && r.Offset <= size-r.Length
	return isAligned && isInside
}

// split returns the number of each block or extent that the range touches, with its part of the range.
func (r Range) split(unit int64) iter.Seq2[int64, Range] {
	return func(yield func(int64, Range) bool) {
		for start := r.Offset; start < r.end(); {
			number := start / unit
			end := min(r.end(), (number+1)*unit)
			if !yield(number, Range{start, end - start}) {
				return
			}
			start = end
		}
	}
}

// in returns the range's part of p, which holds the device's bytes from start on.
func (r Range) in(p []byte, start int64) []byte { return p[r.Offset-start:][:r.Length] }

// appendRange adds a range to a list, and joins it with the last one if they are adjacent.
func appendRange(list []Range, r Range) []Range {
	if last := len(list) - 1; last >= 0 && list[last].end() == r.Offset {
		list[last].Length += r.Length
		return list
	}
	return append(list, r)
}
