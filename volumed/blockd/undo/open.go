package undo

import (
	"bytes"
	"cmp"
	"fmt"
	"sync"
	"sync/atomic"
)

// Config holds the dependencies of a Log.
type Config struct {
	Device Device
	Layout Layout
	// Rescue has a new value, other than 0, whenever the device has kept something else than a prefix of its changes.
	Rescue uint64
	// NewLock returns a lock that may be held while the device blocks. If it is nil, the locks are of type sync.Mutex.
	NewLock func() sync.Locker
	// IndexBytes counts the memory of the open Readers. Several Logs can share it. It may be nil.
	IndexBytes *atomic.Int64
}

// Recovery describes the damage that Open has worked around.
type Recovery struct {
	// LostRoot is set if all snapshots are gone.
	LostRoot bool
	// RebuiltBitmap is set if allocated extents were counted as used without proof. Discarded data may then have reappeared.
	RebuiltBitmap bool
}

// Open loads the history of a device, or creates an empty one. It reads no headers unless the device is damaged, so it takes
// little time however much has been saved. If State shows an intent, the caller then calls FinishRollback.
//
// Permanent damage never makes Open fail. After ErrNoSpace or a *DamageError, the caller tries again.
func Open(config Config) (*Log, Recovery, error) {
	newLock := config.NewLock
	if newLock == nil {
		newLock = func() sync.Locker { return new(sync.Mutex) }
	}

	l := &Log{
		device: config.Device, layout: config.Layout, collecting: newLock(), changing: newLock(),
		unscanned: bitmap{}, used: bitmap{}, readers: map[*Reader]bool{}, indexBytes: cmp.Or(config.IndexBytes, new(atomic.Int64)),
	}

	recovery, err := l.load(config.Rescue)
	if err != nil {
		return nil, Recovery{}, fmt.Errorf("open the history: %w", err)
	}
	return l, recovery, nil
}

func (l *Log) load(rescue uint64) (recovery Recovery, err error) {
	// NextData has to show the changes of the previous Log.
	if err := l.device.Flush(); err != nil {
		return recovery, fmt.Errorf("flush the device: %w", err)
	}

	next, isLost, err := l.loadRoot()
	if err != nil {
		return recovery, fmt.Errorf("read the list of snapshots: %w", err)
	}
	recovery.LostRoot = isLost

	groups, err := l.findPacks()
	if err != nil {
		return recovery, fmt.Errorf("find the saved blocks: %w", err)
	}

	// A rescued device can have an overwrite without its record, data without its used bit, and records of epochs that its root
	// has not reached. Without a root, nothing tells whether it was rescued.
	isConsistent := next.Epoch != 0 && next.Rescue == rescue
	if !isConsistent {
		newest, err := l.salvageTables(groups)
		if err != nil {
			return recovery, fmt.Errorf("salvage the tables of saved blocks: %w", err)
		}

		next.Epoch = max(next.Epoch, newest, 1)
		next.distrust(next.Epoch)
		next.Intent = Intent{}
		next.Rescue = rescue
	}

	recovery.RebuiltBitmap, err = l.loadUsed(isConsistent)
	if err != nil {
		return recovery, fmt.Errorf("read the record of used space: %w", err)
	}
	for i := range next.Snapshots {
		if err := l.loadUsedCopy(&next.Snapshots[i]); err != nil {
			return recovery, fmt.Errorf("read a snapshot's record of used space: %w", err)
		}
	}
	for pack := range l.unscanned.all() {
		l.packs.set(pack, next.Epoch)
	}

	// This Log does not know which blocks the previous one has saved, and will save some again. In a new epoch, those records
	// cannot be mistaken for the earlier ones. The root comes last, so that an interrupted recovery is repeated.
	next.Epoch++
	return recovery, l.commit(next)
}

// loadRoot returns the first intact copy of the root, or the zero root if there is none. The second copy is at most one write
// behind the first, and then nothing else has been written since.
func (l *Log) loadRoot() (r root, isLost bool, err error) {
	var repairable error
	for number := range copies {
		offset := l.layout.rootOffset(number)
		raw, damage, err := l.fetch(offset, l.layout.ExtentSize)
		if err != nil {
			return root{}, false, err
		}

		// A damaged sector may hold an older root with a valid checksum.
		if damage != nil {
			for _, sector := range damage.Sectors {
				clear(raw[sector-offset:][:sectorSize])
			}
		}
		if r, err := decodeRoot(raw, l.layout); err == nil {
			return r, false, nil
		}

		isLost = isLost || damage != nil || !isZero(raw)
		if damage != nil && !damage.IsPermanent {
			repairable = damage
		}
	}

	return root{}, isLost, repairable
}

// findPacks notes the allocated packs as unscanned, and returns the groups that have a table. A pack gets its content before its
// header, and loses its header before its content, so all other packs are free.
func (l *Log) findPacks() (groups []int64, err error) {
	extents, err := l.allocated(l.layout.groups())
	if err != nil {
		return nil, err
	}

	packs := l.layout.packsPerGroup()
	for extent := range extents.all() {
		group, position := extent/(1+packs), extent%(1+packs)
		if position == 0 {
			groups = append(groups, group)
		} else {
			l.unscanned.add(group*packs + position - 1)
		}
	}
	return groups, nil
}

// salvageTables clears the unusable headers, and returns the highest epoch of the others. The header of an unallocated pack is
// unusable too, because it would describe whichever records that pack gets next.
func (l *Log) salvageTables(groups []int64) (newest uint64, err error) {
	for _, group := range groups {
		table := l.layout.table(group)
		raw, damage, err := l.fetch(table.Offset, table.Length)
		if err != nil {
			return 0, err
		}

		for i := range l.layout.packsPerGroup() {
			pack := group*l.layout.packsPerGroup() + i
			sector := l.layout.header(pack)
			h, err := decodeHeader(sector.in(raw, table.Offset), l.layout)

			isIntact := err == nil && !damage.touches(sector.Offset, sectorSize)
			lacksContent := len(h.records) > 0 && !l.unscanned.has(pack)
			if isIntact && !lacksContent {
				newest = max(newest, h.epoch)
			} else if err := l.zero(sector); err != nil {
				return 0, err
			}
		}
	}

	return newest, nil
}

// storedBitmap is a bitmap as it was read from the device.
type storedBitmap struct {
	bitmap                        // without the damaged pages
	damage map[int64]*DamageError // by page
}

func (l *Log) fetchBitmap(offset, pages int64) (storedBitmap, error) {
	stored := storedBitmap{bitmap{}, map[int64]*DamageError{}}
	for _, part := range (Range{offset, pages * sectorSize}).split(l.layout.ExtentSize) {
		raw, damage, err := l.fetch(part.Offset, part.Length)
		if err != nil {
			return stored, err
		}

		for _, sector := range part.split(sectorSize) {
			number := (sector.Offset - offset) / sectorSize
			if damage.touches(sector.Offset, sectorSize) {
				stored.damage[number] = damage
			} else {
				stored.setPage(number, page(sector.in(raw, part.Offset)))
			}
		}
	}

	return stored, nil
}

// loadUsed reads the used bitmap, and makes its copies equal. Where they are of no use, every allocated extent counts as used,
// because that hides no data.
func (l *Log) loadUsed(isConsistent bool) (isRebuilt bool, err error) {
	pages := l.layout.pagesFor(l.layout.HistoryStart)
	first, err := l.fetchBitmap(l.layout.usedBitmap(0).Offset, pages)
	if err != nil {
		return false, err
	}
	second, err := l.fetchBitmap(l.layout.usedBitmap(1).Offset, pages)
	if err != nil {
		return false, err
	}

	for number := range pages {
		content, isKnown, err := choosePage(number, first, second)
		if !isConsistent || (err == nil && !isKnown) {
			content, err = l.allocatedPage(number)
			isRebuilt = isRebuilt || content != page{}
		}
		if err != nil {
			return false, err
		}

		if first.shows(number, content) && second.shows(number, content) {
			l.used.setPage(number, content)
		} else if err := l.storeUsed(number, content); err != nil {
			return false, err
		}
	}

	return isRebuilt, nil
}

func (s storedBitmap) shows(number int64, content page) bool {
	return s.damage[number] == nil && s.page(number) == content
}

// choosePage returns the first intact copy of a page. If there is none, it returns an error while one may still be repaired.
func choosePage(number int64, stored ...storedBitmap) (content page, isKnown bool, err error) {
	for _, s := range stored {
		damage := s.damage[number]
		if damage == nil {
			return s.page(number), true, nil
		}
		if !damage.IsPermanent {
			err = damage
		}
	}
	return page{}, false, err
}

// allocatedPage returns a page of the bitmap of the data's allocated extents.
func (l *Log) allocatedPage(number int64) (page, error) {
	size := bitsPerPage * l.layout.ExtentSize
	extents, err := l.allocated(Range{number * size, min(size, l.layout.HistoryStart-number*size)})
	return extents.page(0), err
}

// loadUsedCopy reads the used bitmap of a snapshot.
func (l *Log) loadUsedCopy(e *entry) error {
	stored, err := l.fetchBitmap(l.layout.slot(e.Slot).Offset, l.layout.pagesFor(e.Size))
	if err != nil {
		return err
	}

	e.used = stored.bitmap
	e.isDamaged = len(stored.damage) > 0
	for number := range stored.damage {
		e.used.setPage(number, page(bytes.Repeat([]byte{0xff}, sectorSize)))
	}
	return nil
}
