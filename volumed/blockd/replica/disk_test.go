package replica

import (
	"cmp"
	"maps"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"syscall"

	"colloid.net/volumed/blockd/store"
)

const sectorSize = 512

// sector is immutable once it is stored in a file.
type sector = *[sectorSize]byte

// simFile is a file with a page cache. A power cut leaves each sector with any value that it has had since it was last
// synced, independently of the other sectors.
type simFile struct {
	disk    *simDisk
	durable map[int64]sector
	cached  map[int64][]sector // oldest first

	sickFile
	failsNextSync bool
}

// simDisk holds the files of one replica.
type simDisk struct {
	sickness
	files      [5]*simFile
	ignoreSync bool
	// fuse, if positive, is the number of operations after which all of them fail. Together with the crash or power cut
	// that follows, it interrupts the replica between any two operations.
	fuse  int
	blown bool
	full  bool // the next write blows the fuse
	// isLocked is set while the replica's driver would hold its lock, under which only the log may be written.
	isLocked bool

	host      *simHost       // whose space the image takes; nil if it has no limit
	refusal   func() bool    // if set, it decides whether an operation finds no space
	allocated map[int64]bool // the extents of the image that take space
}

func newSimDisk(ignoreSync bool) *simDisk {
	d := &simDisk{allocated: map[int64]bool{}}
	for i := range d.files {
		d.files[i] = &simFile{disk: d, durable: map[int64]sector{}, cached: map[int64][]sector{}}
	}
	d.ignoreSync = ignoreSync
	return d
}

func (d *simDisk) Files() store.Files {
	return store.Files{Log: d.files[0], Image: d.files[1], Extents: d.files[2], Checkpoint: d.files[3], Checksums: d.files[4],
		Probe: d.probe}
}

func (d *simDisk) operate() error {
	if d.fuse > 0 {
		d.fuse--
		d.blown = d.fuse == 0
	}
	if d.blown {
		return syscall.ENOSPC
	}
	return nil
}

func (d *simDisk) checkUnlocked() {
	if d.isLocked {
		panic("the replica waits for the disk under its lock:\n" + string(debug.Stack()))
	}
}

// unlocked calls f as a driver does that has released its lock.
func (d *simDisk) unlocked(f func()) {
	wasLocked := d.isLocked
	d.isLocked = false
	f()
	d.isLocked = wasLocked
}

// clone returns a disk with the durable contents of d.
func (d *simDisk) clone() *simDisk {
	clone := newSimDisk(d.ignoreSync)
	for i, f := range d.files {
		clone.files[i].durable = maps.Clone(f.durable)
	}
	return clone
}

// cutPower returns the number of sectors whose last write was lost.
func (d *simDisk) cutPower(random *rand.Rand) (lost int) {
	survival := []float64{0, 0.5, 0.95, 0.995}[random.IntN(4)]
	for _, f := range d.files {
		for _, number := range slices.Sorted(maps.Keys(f.cached)) {
			versions := f.cached[number]
			if random.Float64() < survival {
				f.durable[number] = versions[len(versions)-1]
				continue
			}

			lost++
			if i := random.IntN(len(versions)); i > 0 {
				f.durable[number] = versions[i-1]
			}
		}

		clear(f.cached)
		clear(f.clean)
	}

	return lost
}

func (f *simFile) current(number int64) (content [sectorSize]byte) {
	if versions := f.cached[number]; len(versions) > 0 {
		return *versions[len(versions)-1]
	}
	if s := cmp.Or(f.clean[number], f.durable[number]); s != nil {
		return *s
	}
	return content
}

func (f *simFile) Read(p []byte, offset int64) error {
	f.disk.checkUnlocked()
	if err := f.beforeRead(offset, int64(len(p))); err != nil {
		return err
	}

	for len(p) > 0 {
		content := f.current(offset / sectorSize)
		n := copy(p, content[offset%sectorSize:])
		p = p[n:]
		offset += int64(n)
	}
	return nil
}

func (f *simFile) Write(p []byte, offset int64) error {
	if f != f.disk.log() {
		f.disk.checkUnlocked()
	}

	f.disk.blown = f.disk.blown || f.disk.full
	if err := f.disk.operate(); err != nil {
		return err
	}
	if (f == f.disk.checksums() || f == f.disk.table()) && f.disk.refusesSpace() { // the other files are allocated in advance
		return syscall.ENOSPC
	}
	if err := f.beforeWrite(offset, int64(len(p))); err != nil {
		return err
	}

	for len(p) > 0 {
		number := offset / sectorSize
		old := f.current(number)
		content := old
		n := copy(content[offset%sectorSize:], p)
		if content != old {
			f.cached[number] = append(f.cached[number], new(content))
		}

		p = p[n:]
		offset += int64(n)
	}

	return nil
}

func (f *simFile) Zero(offset, length int64) error { return f.Write(make([]byte, length), offset) }

func (f *simFile) Sync() error {
	f.disk.checkUnlocked()
	if err := f.disk.operate(); err != nil {
		return err
	}
	if f.disk.failsSyncs || f.failsNextSync {
		f.failsNextSync = false
		return f.failSync()
	}
	if f.disk.ignoreSync && f == f.disk.files[0] {
		return nil
	}

	for number, versions := range f.cached {
		f.durable[number] = versions[len(versions)-1]
	}

	clear(f.cached)
	return nil
}
