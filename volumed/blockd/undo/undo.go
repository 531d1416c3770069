// Package undo keeps the snapshots of a block device inside that device, as an undo log.
//
// Before a block is first overwritten after a snapshot, a [Log] saves the old content in the history, a region of the device
// above the data. A snapshot therefore costs only the blocks that change after it. The device's replication, checksums and repair
// cover the snapshots too.
//
// The package relies on one property of the [Device]: a crash keeps a prefix of its changes. The Log orders its changes so that
// every prefix is valid, and needs no flush to do so. docs/design/undo-log.md has the rules and their reasons.
//
// A Log starts no goroutine and reads no clock. It waits only inside the Device and the locks that its caller supplies, so a
// test can decide every interleaving.
package undo

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
)

// Errors of a Log, besides those of its Device.
var (
	// ErrHistoryFull means that the history has reached Layout.HistoryEnd. It is a kind of ErrNoSpace.
	ErrHistoryFull = fmt.Errorf("%w for more history", ErrNoSpace)
	// ErrNoSpace means that the disks or the history are full. The call may be repeated.
	ErrNoSpace = errors.New("the volume has no free space")
	// ErrRange means that a request lies outside the data, or does not consist of whole sectors.
	ErrRange = errors.New("the request is out of range")
	// ErrNotFound means that a snapshot has been deleted, or has never existed.
	ErrNotFound = errors.New("no such snapshot")
	// ErrTooMany means that the Log has Layout.SnapshotsMax snapshots.
	ErrTooMany = errors.New("the volume has too many snapshots")
	// ErrUntrusted means that a snapshot may have wrong data; see Snapshot.IsUntrusted.
	ErrUntrusted = errors.New("the snapshot may have wrong data, because the volume was damaged")
	// ErrLostBlock means that a block of a snapshot was unreadable when it had to be saved.
	ErrLostBlock = errors.New("a block of the snapshot was lost to a damaged sector")
	// ErrRollingBack means that a rollback has begun and not finished.
	ErrRollingBack = errors.New("the volume is being rolled back")
)

// Device is the storage beneath a Log. Its methods are called concurrently, and may block. All ranges consist of whole sectors.
//
// Each Write and each Zero is atomic. A crash keeps a prefix of them, which includes all that preceded a successful Flush.
type Device interface {
	// Read fills p with a part of one extent, as last written. With a *DamageError, the other sectors of p are valid.
	Read(p []byte, offset int64) error
	// Write writes at most an extent's size, and allocates the extents that it touches. If there is no space for those, it
	// changes nothing and returns ErrNoSpace.
	Write(p []byte, offset int64) error
	// Zero is like Write with zeros, but has no limit and needs no space. It frees the extents that it covers whole.
	Zero(offset, length int64) error
	// Flush returns once all earlier changes are durable.
	Flush() error
	// NextData returns the first offset, at or after the given one, that lies in an allocated extent, or -1. It may overlook
	// the changes since the last Flush.
	NextData(offset int64) (int64, error)
	// Size returns the size of the data in bytes, which never shrinks.
	Size() (int64, error)
	// Prefetch hints that a range will soon be read.
	Prefetch(offset, length int64)
}

// DamageError reports the sectors that a Device cannot read.
type DamageError struct {
	Sectors []int64 // their offsets in the device; not empty
	// IsPermanent is set if no intact copy exists. Otherwise a later read may succeed.
	IsPermanent bool
}

func (e *DamageError) Error() string {
	if e.IsPermanent {
		return fmt.Sprintf("the sector at byte %d is damaged, and no intact copy exists", e.Sectors[0])
	}
	return fmt.Sprintf("the sector at byte %d is damaged, and is waiting for another replica's copy", e.Sectors[0])
}

// touches reports whether a range has a damaged sector. e may be nil.
func (e *DamageError) touches(offset, length int64) bool {
	return e != nil && slices.ContainsFunc(e.Sectors, func(sector int64) bool { return sector >= offset && sector < offset+length })
}

// Range is a part of a device, in bytes.
type Range struct{ Offset, Length int64 }

func (r Range) end() int64 { return r.Offset + r.Length }

// Log presents the data of a Device, and keeps its snapshots. Its methods may be called concurrently. A Device has one Log at a
// time, and nothing else changes it.
type Log struct {
	device     Device
	layout     Layout
	indexBytes *atomic.Int64 // see Config
	hasDeleted atomic.Bool   // see NeedsCollection

	// The three locks are taken in the order of their declaration.

	// collecting is held to free or move records, and to keep them in place while their headers are read.
	collecting sync.Locker
	unscanned  bitmap        // the packs of earlier Logs whose headers have not been read yet
	compacted  map[span]bool // the spans in which the collector has nothing left to do

	// changing is held from the decision to change the device until the change is made, even if the device makes that wait. Only
	// RewriteLost holds it during a read.
	changing sync.Locker
	failure  error // of a change, after which the fields may no longer describe the device
	packs    packTable
	open     openPack // takes the records of the current epoch
	saved    bitmap   // the blocks that have a record in the current epoch
	pinned   bitmap   // the extents that any snapshot uses
	indexes  []*index // of the open readers

	// mutex lets reads and State proceed while a change waits. Writing these fields takes both mutex and changing, and reading
	// them takes either.
	mutex sync.Mutex
	root  root
	used  bitmap // the extents that hold data; all others read as zeros

	readers map[*Reader]bool // the open ones; mutex alone guards it
}

// locked calls change under the lock that orders all changes.
func (l *Log) locked(change func() error) error {
	l.changing.Lock()
	defer l.changing.Unlock()

	if l.failure != nil {
		return l.failure
	}
	return change()
}

// fetch reads a range of one extent. Damaged sectors are not an error.
func (l *Log) fetch(offset, length int64) (data []byte, damage *DamageError, err error) {
	data = make([]byte, length)
	err = l.device.Read(data, offset)
	if errors.As(err, &damage) {
		return data, damage, nil
	}
	return data, nil, err
}

// write and zero make all changes to the device. The caller holds changing.
func (l *Log) write(p []byte, offset int64) error {
	err := l.device.Write(p, offset)
	if err != nil && !errors.Is(err, ErrNoSpace) {
		l.failure = err
	}
	return err
}

func (l *Log) zero(r Range) error {
	err := l.device.Zero(r.Offset, r.Length)
	if err != nil {
		l.failure = err
	}
	return err
}

// allocated returns the allocated extents of a range, numbered from its start.
func (l *Log) allocated(r Range) (bitmap, error) {
	extents := bitmap{}
	for offset := r.Offset; ; {
		next, err := l.device.NextData(offset)
		if err != nil || next < 0 || next >= r.end() {
			return extents, err
		}

		extents.add((next - r.Offset) / l.layout.ExtentSize)
		offset = next + l.layout.ExtentSize
	}
}
