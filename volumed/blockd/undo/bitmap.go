package undo

import (
	"bytes"
	"encoding/binary"
	"iter"
	"maps"
	"math/bits"
	"slices"
)

const bitsPerPage = 8 * sectorSize

// page is one sector of a bitmap, as it is stored: the lowest bit of each byte comes first.
type page [sectorSize]byte

// These methods take a number of the whole bitmap.
func (p *page) has(n int64) bool { return p[n%bitsPerPage/8]&(1<<(n%8)) != 0 }
func (p *page) add(n int64)      { p[n%bitsPerPage/8] |= 1 << (n % 8) }
func (p *page) remove(n int64)   { p[n%bitsPerPage/8] &^= 1 << (n % 8) }

func (p *page) merge(other *page) {
	for i := range p {
		p[i] |= other[i]
	}
}

// rank returns how many of the page's members are below n.
func (p *page) rank(n int64) int { return p.rankFrom(0, n) }

// rankFrom is like rank, but skips some words of 64 bits.
func (p *page) rankFrom(skipped, n int64) (count int) {
	words := n % bitsPerPage / 64
	for i := skipped; i < words; i++ {
		count += bits.OnesCount64(binary.LittleEndian.Uint64(p[8*i:]))
	}
	return count + bits.OnesCount64(binary.LittleEndian.Uint64(p[8*words:])&(1<<(n%64)-1))
}

const wordsPerLine = 8

// rankedPage speeds up rank for a page that no longer changes, so that it reads only one cache line of the page.
type rankedPage struct {
	*page
	before [bitsPerPage / 64 / wordsPerLine]uint16 // the rank of each line's first bit
}

func newRankedPage(p *page) *rankedPage {
	r := &rankedPage{page: p}
	for line := range r.before {
		r.before[line] = uint16(p.rank(int64(line) * wordsPerLine * 64))
	}
	return r
}

func (r *rankedPage) rank(n int64) int {
	line := n % bitsPerPage / 64 / wordsPerLine
	return int(r.before[line]) + r.rankFrom(line*wordsPerLine, n)
}

// bitmap is a sparse set of numbers that are not negative. It maps the number of a page to its content.
type bitmap map[int64]*page

func (b bitmap) has(n int64) bool {
	p := b[n/bitsPerPage]
	return p != nil && p.has(n)
}

func (b bitmap) add(n int64) {
	number := n / bitsPerPage
	if b[number] == nil {
		b[number] = new(page)
	}
	b[number].add(n)
}

func (b bitmap) remove(n int64) {
	if p := b[n/bitsPerPage]; p != nil {
		p.remove(n)
	}
}

// page returns a copy of a page.
func (b bitmap) page(number int64) page {
	if p := b[number]; p != nil {
		return *p
	}
	return page{}
}

func (b bitmap) setPage(number int64, content page) {
	if content == (page{}) {
		delete(b, number)
	} else {
		b[number] = new(content)
	}
}

// pages returns the numbers of the pages that may have members, in ascending order.
func (b bitmap) pages() []int64 { return slices.Sorted(maps.Keys(b)) }

// all returns the members in ascending order.
func (b bitmap) all() iter.Seq[int64] {
	return func(yield func(int64) bool) {
		for _, number := range b.pages() {
			for i, rest := range b.page(number) {
				for ; rest != 0; rest &= rest - 1 {
					if !yield(number*bitsPerPage + int64(8*i+bits.TrailingZeros8(rest))) {
						return
					}
				}
			}
		}
	}
}

// countOutside returns the number of members that other lacks.
func (b bitmap) countOutside(other bitmap) (count int64) {
	for number, p := range b {
		excluded := other.page(number)
		if *p == excluded {
			continue
		}

		for i := range p {
			count += int64(bits.OnesCount8(p[i] &^ excluded[i]))
		}
	}
	return count
}

// union returns a new bitmap with the members of all the given ones.
func union(bitmaps ...bitmap) bitmap {
	result := bitmap{}
	for _, b := range bitmaps {
		for number, p := range b {
			if sum := result[number]; sum == nil {
				result[number] = new(*p)
			} else if *sum != *p {
				sum.merge(p)
			}
		}
	}
	return result
}

// within returns those of some blocks that lie in some extents. The result shares pages with blocks.
func (y Layout) within(blocks, extents bitmap) bitmap {
	result := maps.Clone(blocks)
	for number, p := range blocks {
		content := *p
		for extent, part := range (Range{number * bitsPerPage, bitsPerPage}).split(y.blocksPerExtent()) {
			if extents.has(extent) {
				continue
			}
			for block := part.Offset; block < part.end(); block++ {
				content.remove(block)
			}
		}

		if content != *p {
			result.setPage(number, content)
		}
	}
	return result
}

func (b bitmap) clone() bitmap { return union(b) }

func isZero(p []byte) bool { return bytes.Count(p, []byte{0}) == len(p) }
