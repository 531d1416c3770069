package undo_test

import (
	"fmt"
	"maps"
	"slices"

	"colloid.net/volumed/blockd/undo"
)

const sectorSize = 512

// extents holds the allocated extents of a device by their offsets. Their contents are never modified.
type extents map[int64][]byte

// memory is an undo.Device that never blocks.
type memory struct {
	layout   undo.Layout
	extents  extents
	damaged  map[int64]bool // by the offset of the sector; true if the damage is permanent
	capacity int            // in extents; 0 for no limit

	before func(offset int64) // called for each Read and Zero; may be nil

	read, written int64 // bytes
	flushes       int
	prefetched    []undo.Range
}

func newMemory(layout undo.Layout) *memory {
	return &memory{layout: layout, extents: extents{}, damaged: map[int64]bool{}}
}

func (m *memory) clone() *memory {
	return &memory{layout: m.layout, extents: maps.Clone(m.extents), damaged: maps.Clone(m.damaged)}
}

func (m *memory) startOf(offset int64) int64 { return offset - offset%m.layout.ExtentSize }

func (m *memory) checkRange(offset, length int64) {
	if offset < 0 || length <= 0 || offset+length > m.layout.HistoryEnd || (offset|length)%sectorSize != 0 {
		panic(fmt.Sprintf("a request for %d bytes at %d", length, offset))
	}
}

func (m *memory) announce(offset int64) {
	if m.before != nil {
		m.before(offset)
	}
}

func (m *memory) Read(p []byte, offset int64) error {
	m.checkRange(offset, int64(len(p)))
	m.announce(offset)
	m.read += int64(len(p))
	clear(p)
	if data := m.extents[m.startOf(offset)]; data != nil {
		copy(p, data[offset-m.startOf(offset):][:len(p)])
	}

	damage := &undo.DamageError{IsPermanent: true}
	for at := offset; at < offset+int64(len(p)); at += sectorSize {
		if isPermanent, isDamaged := m.damaged[at]; isDamaged {
			damage.Sectors = append(damage.Sectors, at)
			damage.IsPermanent = damage.IsPermanent && isPermanent
			clear(p[at-offset:][:sectorSize]) // as for an unreadable page
		}
	}
	if damage.Sectors != nil {
		return damage
	}
	return nil
}

func (m *memory) Write(p []byte, offset int64) error {
	m.checkRange(offset, int64(len(p)))
	touched := slices.Compact([]int64{m.startOf(offset), m.startOf(offset + int64(len(p)) - 1)})
	isFull := m.capacity > 0 && len(m.extents) >= m.capacity
	if isFull && slices.ContainsFunc(touched, func(start int64) bool { return m.extents[start] == nil }) {
		return undo.ErrNoSpace
	}

	for _, start := range touched {
		data := make([]byte, m.layout.ExtentSize)
		copy(data, m.extents[start])
		copy(data[max(0, offset-start):], p[max(0, start-offset):])
		m.extents[start] = data
	}

	m.written += int64(len(p))
	m.rewriteLost(offset, int64(len(p)))
	return nil
}

func (m *memory) Zero(offset, length int64) error {
	m.checkRange(offset, length)
	m.announce(offset)
	for start, data := range m.extents {
		from, to := max(0, offset-start), min(m.layout.ExtentSize, offset+length-start)
		if to-from == m.layout.ExtentSize {
			delete(m.extents, start)
		} else if from < to {
			m.extents[start] = slices.Clone(data)
			clear(m.extents[start][from:to])
			m.written += to - from
		}
	}

	m.rewriteLost(offset, length)
	return nil
}

func (m *memory) rewriteLost(offset, length int64) {
	maps.DeleteFunc(m.damaged, func(sector int64, _ bool) bool { return sector >= offset && sector < offset+length })
}

func (m *memory) NextData(offset int64) (int64, error) {
	next := int64(-1)
	for start := range m.extents {
		if start >= m.startOf(offset) && (next < 0 || start < next) {
			next = max(start, offset)
		}
	}
	return next, nil
}

func (m *memory) Flush() error {
	m.flushes++
	return nil
}

func (m *memory) Size() (int64, error) { return m.layout.HistoryStart, nil }

func (m *memory) Prefetch(offset, length int64) {
	m.prefetched = append(m.prefetched, undo.Range{Offset: offset, Length: length})
}

// leaks returns the offsets of the allocated extents other than the roots and the used bitmaps.
func (m *memory) leaks() []int64 {
	isPermanent := func(start int64) bool { return start >= m.layout.HistoryStart && start < m.layout.SlotOffset(0) }
	return slices.DeleteFunc(slices.Sorted(maps.Keys(m.extents)), isPermanent)
}
