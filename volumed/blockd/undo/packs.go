package undo

import (
	"cmp"
	"math"
	"slices"
)

// span is the epochs from start up to, but not including, end.
type span struct{ start, end uint64 }

func since(epoch uint64) span { return span{epoch, math.MaxUint64} }

// packTable is all that stays in memory of the packs.
type packTable struct {
	// epochs has 0 for a free pack. For an unscanned pack it has an upper bound.
	epochs []uint64
	lowest int64 // no pack below it is free
}

func (t *packTable) set(pack int64, epoch uint64) {
	if missing := pack + 1 - int64(len(t.epochs)); missing > 0 {
		t.epochs = append(t.epochs, make([]uint64, missing)...)
	}

	t.epochs[pack] = epoch
	if epoch == 0 {
		t.lowest = min(t.lowest, pack)
	}
}

func (t *packTable) isFree(pack int64) bool {
	return pack >= int64(len(t.epochs)) || t.epochs[pack] == 0
}

// firstFree returns the lowest free pack, which keeps the history's file short.
func (t *packTable) firstFree() int64 {
	for !t.isFree(t.lowest) {
		t.lowest++
	}
	return t.lowest
}

// packsIn returns the packs of some epochs, earliest first.
func (l *Log) packsIn(s span) (packs []int64) {
	l.changing.Lock()
	epochs := slices.Clone(l.packs.epochs)
	l.changing.Unlock()

	for pack, epoch := range epochs {
		if epoch != 0 && epoch >= s.start && epoch < s.end {
			packs = append(packs, int64(pack))
		}
	}

	slices.SortStableFunc(packs, func(a, b int64) int { return cmp.Compare(epochs[a], epochs[b]) })
	return packs
}

// location is the place of a record: 25 bits for its pack, 6 for its position, and one that is set if it is lost.
type location uint32

func locationOf(pack int64, position int, isLost bool) location {
	at := location(pack<<7) | location(position<<1)
	if isLost {
		at |= 1
	}
	return at
}

func (at location) pack() int64   { return int64(at >> 7) }
func (at location) position() int { return int(at >> 1 & 63) }
func (at location) isLost() bool  { return at&1 != 0 }

// openPack is the pack that takes the next records of one epoch.
type openPack struct {
	epoch   uint64
	exists  bool
	number  int64
	records []record
}

// appendRecords writes blocks to an open pack and its successors, and calls done for each block that then has its record. The
// caller holds changing.
func (l *Log) appendRecords(p *openPack, blocks []savedBlock, done func(block int64, at location)) error {
	capacity := int(l.layout.blocksPerExtent())
	for len(blocks) > 0 {
		if !p.exists || len(p.records) == capacity {
			number := l.packs.firstFree()
			if number >= l.layout.packsMax() {
				return ErrHistoryFull
			}

			l.packs.set(number, p.epoch)
			*p = openPack{epoch: p.epoch, exists: true, number: number}
		}

		first := len(p.records)
		count := min(len(blocks), capacity-first)
		if err := l.extendPack(p, blocks[:count]); err != nil {
			return err
		}

		for i, b := range blocks[:count] {
			done(b.block, locationOf(p.number, first+i, b.isLost))
		}
		blocks = blocks[count:]
	}

	return nil
}

// extendPack adds blocks that fit into a pack. The content comes first, so that no header ever names a record without it.
func (l *Log) extendPack(p *openPack, blocks []savedBlock) error {
	next := header{p.epoch, p.records}
	content := make([]byte, 0, int64(len(blocks))*l.layout.BlockSize)
	for _, b := range blocks {
		next.records = append(next.records, b.record)
		content = append(content, b.content...)
	}

	if err := l.write(content, l.layout.recordOffset(p.number, len(p.records))); err != nil {
		return err
	}
	if err := l.write(next.encode(), l.layout.header(p.number).Offset); err != nil {
		return err
	}

	p.records = next.records
	return nil
}

// freePack gives the space of a pack back. The caller holds collecting and changing.
func (l *Log) freePack(pack int64) error {
	// The header goes first. The next Log takes an unallocated pack for free, and an old header would claim its new content.
	for _, part := range []Range{l.layout.header(pack), l.layout.pack(pack)} {
		if err := l.zero(part); err != nil {
			return err
		}
	}

	l.packs.set(pack, 0)
	l.unscanned.remove(pack)
	if l.open.number == pack {
		l.open.exists = false
	}
	for _, x := range l.indexes {
		x.freed.add(pack)
	}
	return nil
}

// fetchHeader reads the header of a pack that is not free. The caller holds collecting.
//
// If the header is lost, nothing tells which blocks the pack had. fetchHeader then distrusts every snapshot that may have needed
// them, frees the pack, and reports that it no longer exists.
func (l *Log) fetchHeader(pack int64) (h header, exists bool, err error) {
	raw, damage, err := l.fetch(l.layout.header(pack).Offset, sectorSize)
	if err != nil {
		return header{}, false, err
	}
	if damage != nil && !damage.IsPermanent {
		return header{}, false, damage
	}

	h, malformed := decodeHeader(raw, l.layout)
	err = l.locked(func() error {
		bound := l.packs.epochs[pack]
		mayBeEarlier := l.unscanned.has(pack) || len(h.records) == 0
		hasOwnEpoch := h.epoch == bound || (h.epoch < bound && mayBeEarlier)
		exists = damage == nil && malformed == nil && hasOwnEpoch
		if exists {
			return nil
		}

		h = header{}
		next := l.root.clone()
		next.distrust(bound)
		if err := l.commit(next); err != nil {
			return err
		}
		return l.freePack(pack)
	})
	return h, exists, err
}

// scan learns the epochs of the packs that earlier Logs have written. The caller holds collecting.
func (l *Log) scan() error {
	for pack := range l.unscanned.all() {
		h, exists, err := l.fetchHeader(pack)
		if err != nil {
			return err
		}
		if !exists {
			continue
		}

		err = l.locked(func() error {
			if len(h.records) == 0 { // a crash has separated the pack from its header
				return l.freePack(pack)
			}

			l.packs.set(pack, h.epoch)
			l.unscanned.remove(pack)
			return nil
		})
		if err != nil {
			return err
		}
	}

	return nil
}

// visitRecords calls visit for each record of some epochs, earliest first. The caller holds collecting.
func (l *Log) visitRecords(s span, visit func(block int64, at location)) error {
	if err := l.scan(); err != nil {
		return err
	}

	for _, pack := range l.packsIn(s) {
		h, _, err := l.fetchHeader(pack)
		if err != nil {
			return err
		}

		for i, r := range h.records {
			visit(r.block, locationOf(pack, i, r.isLost))
		}
	}
	return nil
}
