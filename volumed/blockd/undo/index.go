package undo

import "slices"

const (
	locationSize = 4 // in bytes
	// noLocation stands in for a record whose header has not been read yet. If that header never is, the record counts as lost.
	noLocation = ^location(0)
)

// index finds the earliest record of each block since one epoch. It takes about a thousandth of the size of those records.
// Log.changing guards it.
type index struct {
	saved bitmap // the blocks with a record
	freed bitmap // the packs that the collector has freed since the index was built

	// locations has a list for each page of saved, in the order of the blocks. It is nil while a successor is being built.
	locations map[int64][]location
	bytes     int64 // its part of Config.IndexBytes

	isBuilding bool
	meanwhile  []locatedBlock // saved while the headers are being read
}

type locatedBlock struct {
	block int64
	at    location
}

// noteSaved adds a record to an index, unless the block has an earlier one.
func (l *Log) noteSaved(x *index, block int64, at location) {
	if x.isBuilding {
		x.meanwhile = append(x.meanwhile, locatedBlock{block, at})
		return
	}
	if x.saved.has(block) {
		return
	}

	x.saved.add(block)
	if x.locations != nil {
		number := block / bitsPerPage
		x.locations[number] = slices.Insert(x.locations[number], x.saved[number].rank(block), at)
		l.charge(x, locationSize)
	}
}

// charge accounts for a change in the memory of an index.
func (l *Log) charge(x *index, bytes int64) {
	x.bytes += bytes
	l.indexBytes.Add(bytes)
}

// find returns the location of a saved block, unless the collector may have moved it.
func (x *index) find(block int64) (at location, isKnown bool) {
	if x.locations == nil {
		return 0, false
	}

	number := block / bitsPerPage
	at = x.locations[number][x.saved[number].rank(block)]
	return at, at.isLost() || !x.freed.has(at.pack())
}

// dropLocations frees most of the memory of an index. The caller holds changing.
func (l *Log) dropLocations(x *index) {
	x.locations = nil
	l.charge(x, -x.bytes)
}

// openIndex builds an index, which follows all later saves until closeIndex. The caller holds collecting.
func (l *Log) openIndex(epoch uint64) (*index, error) {
	// Writes continue while the headers are read.
	x := &index{freed: bitmap{}, isBuilding: true}
	l.changing.Lock()
	l.indexes = append(l.indexes, x)
	l.changing.Unlock()

	stored := &index{saved: bitmap{}, freed: x.freed, locations: map[int64][]location{}}
	err := l.fillIndex(stored, since(epoch))

	l.changing.Lock()
	defer l.changing.Unlock()

	meanwhile := x.meanwhile
	*x = *stored
	if err != nil {
		l.closeIndex(x)
		return nil, err
	}

	for _, b := range meanwhile {
		l.noteSaved(x, b.block, b.at)
	}
	return x, nil
}

// fillIndex reads the headers of some epochs into an empty index. A first pass finds the blocks, so that the second can put each
// location into its final place, and no list has to grow. The caller holds collecting.
func (l *Log) fillIndex(x *index, epochs span) error {
	if err := l.visitRecords(epochs, func(block int64, _ location) { x.saved.add(block) }); err != nil {
		return err
	}

	ranked := map[int64]*rankedPage{}
	for number, blocks := range x.saved {
		ranked[number] = newRankedPage(blocks)
		count := bitmap{number: blocks}.countOutside(nil)
		x.locations[number] = slices.Repeat([]location{noLocation}, int(count))
		l.charge(x, sectorSize+count*locationSize)
	}

	return l.visitRecords(epochs, func(block int64, at location) {
		number := block / bitsPerPage
		blocks := ranked[number]
		if blocks == nil || !blocks.has(block) {
			return // it was saved after the first pass
		}

		earliest := &x.locations[number][blocks.rank(block)]
		if *earliest == noLocation {
			*earliest = at
		}
	})
}

// closeIndex stops maintaining an index. The caller holds changing.
func (l *Log) closeIndex(x *index) {
	l.dropLocations(x)
	l.indexes = slices.DeleteFunc(l.indexes, func(other *index) bool { return other == x })
}
