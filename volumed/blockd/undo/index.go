package undo

import "slices"

// locationsMax limits the locations in an index. They take 64 MiB, and cover 64 GiB of saved blocks of 4 KiB.
const locationsMax = 16 << 20

// index finds the earliest record of each block since one epoch. Log.changing guards it.
//
// It knows of every block whether it has a record, but the locations only within a window, which shrinks as records are added. A
// reader that leaves the window builds another index. Reading a whole snapshot in order therefore reads the headers once for
// each locationsMax records.
type index struct {
	saved bitmap // the blocks with a record
	freed bitmap // the packs that the collector has freed since the index was built

	// The window has length pages of saved, beginning with first. After the last of all pages, it continues with page 0.
	first, length, pages int64
	locations            map[int64][]location // by page, in the order of the blocks
	spare                int                  // how many more locations fit

	isBuilding bool
	meanwhile  []locatedBlock // saved while the headers are being read
}

type locatedBlock struct {
	block int64
	at    location
}

func (x *index) covers(page int64) bool { return (page-x.first+x.pages)%x.pages < x.length }

// noteSaved adds a record, unless the block has an earlier one.
func (x *index) noteSaved(block int64, at location) {
	if x.isBuilding {
		x.meanwhile = append(x.meanwhile, locatedBlock{block, at})
		return
	}
	if x.saved.has(block) {
		return
	}

	x.saved.add(block)
	if page := block / bitsPerPage; x.covers(page) {
		x.locations[page] = slices.Insert(x.locations[page], x.saved[page].rank(block), at)
		x.spare--
	}

	// An extent, which is read at once, can lie in two pages.
	for x.spare < 0 && x.length > 2 {
		x.length--
		last := (x.first + x.length) % x.pages
		x.spare += len(x.locations[last])
		delete(x.locations, last)
	}
}

// find returns the location of a saved block, unless that lies outside the window or the collector has moved it.
func (x *index) find(block int64) (at location, isKnown bool) {
	page := block / bitsPerPage
	if !x.covers(page) {
		return 0, false
	}

	at = x.locations[page][x.saved[page].rank(block)]
	return at, at.isLost() || !x.freed.has(at.pack())
}

// closeWindow frees the memory of the locations.
func (x *index) closeWindow() {
	x.length = 0
	x.locations = nil
}

// openIndex builds an index whose window begins at a block. It follows all later saves until closeIndex. The caller holds collecting.
func (l *Log) openIndex(epoch uint64, block int64) (*index, error) {
	// Writes continue while the headers are read.
	x := &index{freed: bitmap{}, isBuilding: true}
	l.changing.Lock()
	l.indexes = append(l.indexes, x)
	l.changing.Unlock()

	pages := divideUp(l.layout.HistoryStart, l.layout.BlockSize*bitsPerPage)
	stored := &index{
		saved: bitmap{}, freed: x.freed, first: block / bitsPerPage, length: pages, pages: pages,
		locations: map[int64][]location{}, spare: l.locationsMax,
	}
	err := l.visitRecords(since(epoch), stored.noteSaved)

	l.changing.Lock()
	defer l.changing.Unlock()
	if err != nil {
		l.closeIndex(x)
		return nil, err
	}

	for _, b := range x.meanwhile {
		stored.noteSaved(b.block, b.at)
	}
	*x = *stored
	return x, nil
}

// closeIndex stops maintaining an index. The caller holds changing.
func (l *Log) closeIndex(x *index) {
	l.indexes = slices.DeleteFunc(l.indexes, func(other *index) bool { return other == x })
}
