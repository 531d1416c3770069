package holder

import (
	"iter"
	"maps"
	"math/bits"
	"slices"
)

// One bitmap of Changes has bitmapSize bytes, with a bit for each block of changeSize bytes.
const (
	changeSize = 4 << 10
	bitmapSize = 512
	bitmapSpan = 8 * bitmapSize * changeSize
)

// Changes is a set of blocks of a device, as bitmaps by the offset of their first block. The lowest bit of each byte comes first.
// It takes at most 32 KiB for each GiB of the device, however scattered the blocks are.
type Changes map[int64][]byte

// Add adds a range of whole blocks.
func (c Changes) Add(r Range) {
	for offset := r.Offset; offset < r.Offset+r.Length; offset += changeSize {
		start, block := offset-offset%bitmapSpan, offset%bitmapSpan/changeSize
		if c[start] == nil {
			c[start] = make([]byte, bitmapSize)
		}
		c[start][block/8] |= 1 << (block % 8)
	}
}

// Ranges yields the runs of blocks in ascending order. The caller must validate those of an untrusted set.
func (c Changes) Ranges() iter.Seq[Range] {
	return func(yield func(Range) bool) {
		for _, start := range slices.Sorted(maps.Keys(c)) {
			for _, run := range runsOf(c[start], start) {
				if !yield(run) {
					return
				}
			}
		}
	}
}

func runsOf(bitmap []byte, start int64) (runs []Range) {
	for i, rest := range bitmap[:min(len(bitmap), bitmapSize)] {
		for ; rest != 0; rest &= rest - 1 {
			offset := start + int64(8*i+bits.TrailingZeros8(rest))*changeSize
			if last := len(runs) - 1; last >= 0 && runs[last].Offset+runs[last].Length == offset {
				runs[last].Length += changeSize
			} else {
				runs = append(runs, Range{offset, changeSize})
			}
		}
	}
	return runs
}
