package replica

import (
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"syscall"
	"time"

	"colloid.net/volumed/blockd/store"
)

const (
	simPageSize    = 4096
	sectorsPerPage = simPageSize / sectorSize
)

// sickness holds the faults of a disk that reports errors.
type sickness struct {
	random       *rand.Rand
	failsSyncs   bool
	failsReads   bool // of all pages that are not dirty
	hasFailed    bool // an operation has returned an error
	hasLostWrite bool // a sync has failed in the present process
	evictChance  float64
	delay        time.Duration // of each operation in the background
}

// sickFile holds the faults of one file.
type sickFile struct {
	// clean holds the sectors whose sync has failed. As in Linux, the cache shows them until it drops them, and no later
	// sync writes them.
	clean map[int64]sector
	bad   map[int64]bool // the pages that cannot be read until they are written as a whole
}

// failSync lets any part of the dirty sectors reach the disk.
func (f *simFile) failSync() error {
	random := f.disk.random
	survival := []float64{0, 0.5, 0.95}[random.IntN(3)]
	if f.clean == nil {
		f.clean = map[int64]sector{}
	}

	for _, number := range slices.Sorted(maps.Keys(f.cached)) {
		versions := f.cached[number]
		if newest := versions[len(versions)-1]; random.Float64() < survival {
			f.durable[number] = newest
		} else {
			f.clean[number] = newest
		}
	}

	clear(f.cached)
	f.disk.hasFailed = true
	f.disk.hasLostWrite = true
	return syscall.EIO
}

// Evict implements the optional part of store.File.
func (f *simFile) Evict(offset, length int64) {
	maps.DeleteFunc(f.clean, func(number int64, _ sector) bool {
		return (number+1)*sectorSize > offset && number*sectorSize < offset+length
	})
}

func (f *simFile) Load(int64, int64) {}

func (f *simFile) isDirty(page int64) bool {
	for number := page * sectorsPerPage; number < (page+1)*sectorsPerPage; number++ {
		if len(f.cached[number]) > 0 {
			return true
		}
	}
	return false
}

func (f *simFile) fetch(page int64) error {
	if f.bad[page] || (f.disk.failsReads && !f.isDirty(page)) {
		f.disk.hasFailed = true
		return syscall.EIO
	}
	return nil
}

func (f *simFile) beforeRead(offset, length int64) error {
	if len(f.clean) > 0 && f.disk.random.Float64() < f.disk.evictChance {
		f.Evict(offset, length)
	}

	for page := offset / simPageSize; page*simPageSize < offset+length; page++ {
		if err := f.fetch(page); err != nil {
			return err
		}
	}
	return nil
}

// beforeWrite reads the pages that a write covers only in part, and makes the sectors dirty that the disk lacks.
func (f *simFile) beforeWrite(offset, length int64) error {
	end := offset + length
	for page := offset / simPageSize; page*simPageSize < end; page++ {
		if page*simPageSize >= offset && (page+1)*simPageSize <= end {
			delete(f.bad, page)
		} else if err := f.fetch(page); err != nil {
			return err
		}
	}

	for number := offset / sectorSize; len(f.clean) > 0 && number*sectorSize < end; number++ {
		if content := f.clean[number]; content != nil {
			f.cached[number] = append(f.cached[number], content)
			delete(f.clean, number)
		}
	}
	return nil
}

func (d *simDisk) probe() error {
	if d.failsReads {
		return syscall.EIO
	}
	return nil
}

// spoil makes the page with an offset unreadable.
func (f *simFile) spoil(offset int64) {
	if f.bad == nil {
		f.bad = map[int64]bool{}
	}
	f.bad[offset/simPageSize] = true
}

// sicken gives the disks of some cells a fault for a while.
func (w *world) sicken(cells []*cell, duration time.Duration, set func(s *sickness, isSick bool)) {
	for _, c := range cells {
		s := &c.disk.sickness
		s.random = w.random
		s.evictChance = []float64{0, 0.002, 0.1}[w.random.IntN(3)]
		set(s, true)
		w.after(duration, func() { set(s, false) })
	}
}

func failSyncs(s *sickness, isSick bool) { s.failsSyncs = isSick }
func failReads(s *sickness, isSick bool) { s.failsReads = isSick }

func slowBy(delay time.Duration) func(*sickness, bool) {
	return func(s *sickness, isSick bool) {
		s.delay = 0
		if isSick {
			s.delay = delay
		}
	}
}

// injectSickness strikes one cell, or all of them, as an outage of shared storage does.
func (w *world) injectSickness(c *cell) {
	cells := []*cell{c}
	if w.random.IntN(3) == 0 {
		cells = w.cells
	}

	switch w.random.IntN(5) {
	case 0, 1:
		w.sicken(cells, w.upTo(5*time.Second), failSyncs)
	case 2:
		w.failOneSync(c, c.disk.files[w.random.IntN(len(c.disk.files))])
	case 3:
		w.sicken(cells, w.upTo(5*time.Second), failReads)
	case 4:
		w.counts["slow disks"]++
		w.sicken(cells[:1], w.upTo(20*time.Second), slowBy(w.upTo(3*time.Second)))
	}
}

// failOneSync reaches the later steps of a checkpoint, which a longer outage ends before they begin.
func (w *world) failOneSync(c *cell, f *simFile) {
	w.sicken([]*cell{c}, 0, func(*sickness, bool) {})
	f.failsNextSync = true
}

// survivesSickDisk reports whether an error is one after which blockd opens the replica again, and then does so.
func (c *cell) survivesSickDisk(err error) bool {
	switch isDamaged := errors.Is(err, store.ErrDamaged); {
	case err == nil || !c.disk.hasFailed:
		return false
	case isDamaged && len(c.disk.log().bad) > 0:
		c.counts["unreadable logs"]++
		c.wipe()
		return true
	case isDamaged:
		return false
	case errors.Is(err, store.ErrSync):
		c.counts["failed syncs"]++
	default:
		c.counts["failed reads"]++
	}

	c.stop(false)
	return true
}
