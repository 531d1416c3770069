// Package blocks describes parts of a synchronous volume's disk image, and carries an image from the backup unit to volumed.
package blocks

import (
	"bytes"
	"iter"
	"maps"
	"slices"
)

// Sizes in bytes.
const (
	// Size is the unit in which images are compared.
	Size = 4 << 10
	// SegmentSize is the unit in which images are hashed.
	SegmentSize = 4 << 20
	// ImageMax is the size of the largest image.
	ImageMax = 2 << 40
)

// Range is a part of an image, in bytes.
type Range struct{ Offset, Length int64 }

// End returns the offset that follows the range.
func (r Range) End() int64 { return r.Offset + r.Length }

// Fits reports whether the range consists of one or more whole blocks of an image with the given size.
func (r Range) Fits(size int64) bool {
	isAligned := r.Offset%Size == 0 && r.Length%Size == 0
	return isAligned && r.Offset >= 0 && r.Length > 0 && r.Length <= size && r.Offset <= size-r.Length
}

// In returns the range's part of data, which begins at an offset of the image.
func (r Range) In(data []byte, offset int64) []byte { return data[r.Offset-offset:][:r.Length] }

// Where returns the runs of the range's blocks that meet a condition.
func (r Range) Where(condition func(block Range) bool) (runs []Range) {
	for block := (Range{r.Offset, Size}); block.Offset < r.End(); block.Offset += Size {
		switch last := len(runs) - 1; {
		case !condition(block):
		case last >= 0 && runs[last].End() == block.Offset:
			runs[last].Length += Size
		default:
			runs = append(runs, block)
		}
	}
	return runs
}

// Segment returns the segment that contains an offset.
func Segment(offset int64) Range { return Range{offset - offset%SegmentSize, SegmentSize} }

// ValidImageSize reports whether an image can have a size.
func ValidImageSize(size int64) bool { return Range{0, size}.Fits(ImageMax) }

var zeros [Size]byte

// IsZero reports whether a block has only zeros.
func IsZero(block []byte) bool { return bytes.Equal(block, zeros[:]) }

// Set is a set of blocks. It has a bitmap for each segment with any of them, and so takes about 40 KiB for each GiB.
type Set map[int64]*[SegmentSize / Size / 8]byte

func position(offset int64) (segment, index int64, bit byte) {
	block := offset % SegmentSize / Size
	return Segment(offset).Offset, block / 8, 1 << (block % 8)
}

// Add adds the blocks of a range.
func (s Set) Add(r Range) {
	for offset := r.Offset; offset < r.End(); {
		segment := Segment(offset)
		bitmap := s[segment.Offset]
		if bitmap == nil {
			bitmap = new([SegmentSize / Size / 8]byte)
			s[segment.Offset] = bitmap
		}

		for ; offset < min(r.End(), segment.End()); offset += Size {
			_, index, bit := position(offset)
			bitmap[index] |= bit
		}
	}
}

// Has reports whether the set has a block.
func (s Set) Has(block Range) bool {
	segment, index, bit := position(block.Offset)
	bitmap := s[segment]
	return bitmap != nil && bitmap[index]&bit != 0
}

// Lacks is the opposite of Has.
func (s Set) Lacks(block Range) bool { return !s.Has(block) }

// Touches reports whether the set has any block of the segment at an offset.
func (s Set) Touches(segment int64) bool { return s[segment] != nil }

// Bitmap returns a bit for each block of the segment at an offset, or nil if the set has none of them. The caller must not change it.
func (s Set) Bitmap(segment int64) []byte {
	if !s.Touches(segment) {
		return nil
	}
	return s[segment][:]
}

// Segments returns the offsets of the segments that the set touches, in ascending order.
func (s Set) Segments() []int64 { return slices.Sorted(maps.Keys(s)) }

// Runs returns the blocks as ranges, in ascending order. Each lies within one segment.
func (s Set) Runs() iter.Seq[Range] {
	return func(yield func(Range) bool) {
		for _, segment := range s.Segments() {
			for _, run := range Segment(segment).Where(s.Has) {
				if !yield(run) {
					return
				}
			}
		}
	}
}

// Flatten returns the offset and the length of each range, for a message.
func Flatten(ranges []Range) (numbers []int64) {
	for _, r := range ranges {
		numbers = append(numbers, r.Offset, r.Length)
	}
	return numbers
}

// Pairs reverses Flatten. It does not validate the ranges.
func Pairs(numbers []int64) (ranges []Range) {
	for ; len(numbers) >= 2; numbers = numbers[2:] {
		ranges = append(ranges, Range{numbers[0], numbers[1]})
	}
	return ranges
}
