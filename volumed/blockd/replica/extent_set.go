package replica

import (
	"iter"
	"math/bits"
)

// extentsPerSetPage makes the set of the largest device have 4,096 pages.
const extentsPerSetPage = 4096

// extentSet is a sparse bitmap of extents, in pages. A page ends with its last byte that was ever used, so the gap between a
// device's data and its history costs almost nothing.
type extentSet [][]byte

func (s *extentSet) add(extent int64) {
	number, bit := int(extent/extentsPerSetPage), int(extent%extentsPerSetPage)
	*s = lengthen(*s, number+1)

	page := lengthen((*s)[number], bit/8+1)
	page[bit/8] |= 1 << (bit % 8)
	(*s)[number] = page
}

func lengthen[S ~[]E, E any](s S, length int) S { return append(s, make(S, max(0, length-len(s)))...) }

// remove takes out an extent that was added.
func (s extentSet) remove(extent int64) {
	s[extent/extentsPerSetPage][extent%extentsPerSetPage/8] &^= 1 << (extent % 8)
}

// end returns a number above all extents that were ever added.
func (s extentSet) end() int64 {
	if len(s) == 0 {
		return 0
	}

	last := len(s) - 1
	return int64(last)*extentsPerSetPage + int64(len(s[last]))*8
}

// from returns the extents at or after first, in ascending order.
func (s extentSet) from(first int64) iter.Seq[int64] {
	return func(yield func(int64) bool) {
		for number, page := range s {
			start := int64(number) * extentsPerSetPage
			length := min(int64(len(page))*8, extentsPerSetPage) // a peer may have sent more
			for bit := max(0, first-start); bit < length; bit++ {
				if page[bit/8]&(1<<(bit%8)) != 0 && !yield(start+bit) {
					return
				}
			}
		}
	}
}

func (s extentSet) count() (count int64) {
	for _, page := range s {
		for _, b := range page {
			count += int64(bits.OnesCount8(b))
		}
	}
	return count
}
