package blockd

import (
	"cmp"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/diskbudget"
	"colloid.net/internal/ratelog"
	"colloid.net/volumed/blockd/replica"
)

const (
	// fileReserve is beside the replicas. Its name is not that of a group.
	fileReserve = ".reserve"
	// reserveTimeout is how long a volume keeps the reserve unless it asks again, and reserveTimeSlice how long if another asks too.
	reserveTimeout   = 5 * time.Second
	reserveTimeSlice = 20 * time.Second
	// spareMax is the free space that the reserve leaves to the other daemons when it is filled again.
	spareMax = 16 << 20
)

// hostDisk divides the file system that holds the replicas among them.
//
// It keeps a preallocated file, the reserve. A volume on a full disk may need a little space before it can give any back:
// to apply its log, and to replay its journal. The file is then emptied for one volume at a time.
//
// The last quarter of the file is the headroom, which any volume may spend. When something else fills the disk, the writes
// that the file systems have already accepted thus still finish, and so does a deletion that follows them.
type hostDisk struct {
	directory string
	missing   atomic.Int64           // the bytes that the reserve lacks
	forRoot   atomic.Pointer[int64]  // the bytes that the file system keeps for root; nil until it has shown them all
	borrower  atomic.Pointer[volume] // nil if the reserve is not assigned

	mutex            sync.Mutex // held during I/O
	assigned, wanted time.Time  // when the borrower got the reserve, and when it last asked
}

// measure describes the disk for one of some volumes, and assigns the reserve to it or takes the reserve back.
func (h *hostDisk) measure(v *volume, volumes int, borrow bool) replica.DiskSpace {
	h.mutex.Lock()
	defer h.mutex.Unlock()

	disk, err := diskbudget.Measure(h.directory)
	if err != nil {
		ratelog.Warn("cannot measure the free space, so the disk counts as full", "error", err)
		return replica.DiskSpace{}
	}

	size := diskbudget.Reserve.Of(disk.Total)
	isShort := h.withoutReserve(disk).Room(diskbudget.Writes)/int64(volumes) < min(size, logSize)
	canFree := h.getsFreedSpace(disk)
	h.assignReserve(v, borrow && isShort && canFree)

	kept := h.resizeReserve(disk)
	h.missing.Store(max(0, size-kept))
	disk, _ = diskbudget.Measure(h.directory) // the next call reports a failure

	own := h.withoutReserve(disk)
	space := replica.DiskSpace{Total: disk.Total, Room: own.Room(diskbudget.History), Reserve: min(size, kept+disk.Free)}
	space.Room -= space.Room / 128 // for the checksums
	space.Margin = diskbudget.History.Of(disk.Total) / 2
	space.Credit = max(0, own.Room(diskbudget.Writes))
	space.LosesFreedSpace = !canFree
	if canFree {
		space.Credit += max(0, kept-headroomStart(disk)) * 7 / 8
	}

	space.Rivals = volumes - 1
	if h.borrower.Load() == v {
		space.Credit = space.Reserve - space.Reserve/16
		space.Rivals = 0
	}

	return space
}

// headroomStart returns the bytes of the reserve that a volume can use only while the reserve is assigned to it.
func headroomStart(disk diskbudget.Disk) int64 { return diskbudget.Reserve.Of(disk.Total) / 4 * 3 }

// withoutReserve describes a disk as it would be with a complete reserve.
func (h *hostDisk) withoutReserve(disk diskbudget.Disk) diskbudget.Disk {
	disk.Free -= h.missing.Load()
	return disk
}

// room returns the bytes that the volumes may still take. If it is negative, so much must be freed before they get any.
func (h *hostDisk) room(disk diskbudget.Disk) int64 {
	return h.withoutReserve(disk).Room(diskbudget.History) - h.takenByRoot(disk)
}

// takenByRoot returns the bytes that processes of root have written since the disk became full for others. Whatever is freed first
// refills root's blocks. If blockd has never seen all of those, it assumes the default of mke2fs.
func (h *hostDisk) takenByRoot(disk diskbudget.Disk) int64 {
	if disk.Free > 0 {
		h.forRoot.Store(new(disk.FreeForRoot))
	}

	forRoot := cmp.Or(h.forRoot.Load(), new(disk.Total/20))
	return max(0, *forRoot-disk.FreeForRoot)
}

// getsFreedSpace reports whether shrinking the reserve would give its space to the replicas. A write that relied on that in vain
// would stay in the log, and hold up even the deletion of a snapshot.
func (h *hostDisk) getsFreedSpace(disk diskbudget.Disk) bool {
	return h.takenByRoot(disk) < extentSize || os.Geteuid() == 0
}

func (h *hostDisk) assignReserve(v *volume, borrow bool) {
	hasExpired := time.Since(h.assigned) > reserveTimeSlice || time.Since(h.wanted) > reserveTimeout
	switch borrower := h.borrower.Load(); {
	case borrow && borrower == v:
		h.wanted = time.Now()
	case borrow && (borrower == nil || hasExpired):
		h.borrower.Store(v)
		h.assigned = time.Now()
		h.wanted = h.assigned
	case borrower == v || time.Since(h.wanted) > reserveTimeout:
		h.borrower.Store(nil)
	}
}

// resizeReserve empties the reserve while it is assigned to a volume, and otherwise fills it as far as it can. It returns its size.
func (h *hostDisk) resizeReserve(disk diskbudget.Disk) (bytes int64) {
	opened, err := os.OpenFile(filepath.Join(h.directory, fileReserve), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		ratelog.Warn("cannot open the reserve of disk space", "error", err)
		return 0
	}
	defer opened.Close()

	// After a failure, the next measurement tries again.
	reserve := file{opened}
	present := reserve.allocated()
	spare := min(spareMax, diskbudget.Writes.Of(disk.Total)/2)
	wanted := min(headroomStart(disk), present+disk.Free-spare)

	// The headroom is credit, so filling it from below the floor would let the volumes take the rest of the disk.
	wanted = max(wanted, min(diskbudget.Reserve.Of(disk.Total), present+disk.Room(diskbudget.Writes)))
	switch isAssigned := h.borrower.Load() != nil; {
	case isAssigned && present > 0:
		err = reserve.Truncate(0)
		if err == nil {
			err = reserve.Sync() // btrfs frees the space only with a commit
		}
	case !isAssigned && wanted > present:
		err = reserve.fallocate(0, 0, wanted)
	}
	if err != nil {
		ratelog.Warn("cannot resize the reserve of disk space", "error", err)
	}

	return reserve.allocated()
}

// removeReserve frees the reserve of a host that has no replica left.
func (h *hostDisk) removeReserve() {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	if err := os.Remove(filepath.Join(h.directory, fileReserve)); err != nil && !errors.Is(err, os.ErrNotExist) {
		slog.Warn("cannot delete the reserve of disk space", "error", err)
	}
}

// mayAllocate reports whether a volume may take some bytes. A follower outside the majority gets writes beyond its credit,
// and must leave the end of the disk to the other daemons.
func (h *hostDisk) mayAllocate(v *volume, bytes int64) bool {
	disk, err := diskbudget.Measure(h.directory)
	if err != nil || h.borrower.Load() == v {
		return true // the file system decides
	}

	own := h.withoutReserve(disk)
	if own.Room(diskbudget.Writes) < bytes {
		isFreed := h.spendHeadroom(disk, bytes)
		if isFreed {
			return true
		}
	}
	return own.Free-bytes >= diskbudget.Writes.Of(disk.Total)/2
}

// spendHeadroom frees the space for some bytes of an image and for their checksums. It reports whether it could.
func (h *hostDisk) spendHeadroom(disk diskbudget.Disk, bytes int64) bool {
	h.mutex.Lock()
	defer h.mutex.Unlock()

	opened, err := os.OpenFile(filepath.Join(h.directory, fileReserve), os.O_RDWR, 0)
	if err != nil {
		ratelog.Warn("cannot open the reserve of disk space", "error", err)
		return false
	}
	defer opened.Close()

	reserve := file{opened}
	info, err := reserve.Stat()
	if err != nil {
		ratelog.Warn("cannot measure the reserve of disk space", "error", err)
		return false
	}

	freed := bytes + bytes/32
	if info.Size()-freed < headroomStart(disk) {
		return false
	}
	if err := reserve.Truncate(info.Size() - freed); err != nil {
		ratelog.Warn("cannot resize the reserve of disk space", "error", err)
		return false
	}

	_ = reserve.Sync() // the allocation reports if the space has not become free
	h.missing.Add(freed)
	return true
}

// imageFile is an image that stays within its host's budget.
type imageFile struct {
	joinedFile
	volume *volume
}

// Allocate fails before the disk is full, except in a replay, most of whose extents already have their space.
func (f imageFile) Allocate(offset, length int64) error {
	if !f.volume.isReplaying.Load() && !f.volume.daemon.disk.mayAllocate(f.volume, length) {
		return unix.ENOSPC
	}
	return f.joinedFile.Allocate(offset, length)
}

// replicaDisk implements replica.Disk.
type replicaDisk struct {
	volume *volume
	files  *replicaFiles
}

func (d replicaDisk) Measure(size int64, borrow bool) replica.DiskSpace {
	d.files.extend(size)
	daemon := d.volume.daemon
	volumes := daemon.allVolumes()

	// In this order, a view that ends meanwhile counts twice for a moment. Otherwise its space would not count at all.
	scratches := daemon.evictableScratchBytes()
	space := daemon.disk.measure(d.volume, max(1, len(volumes)), borrow)
	space.Reclaimable += scratches

	// Histories of about the same size are thinned together, so that one which cannot be thinned now does not hold up the others.
	own := d.volume.evictable.Load()
	for _, other := range volumes {
		if evictable := other.evictable.Load(); other != d.volume {
			space.Reclaimable += evictable
			space.Superseded += other.superseded.Load()
			space.HasLargerHistory = space.HasLargerHistory || evictable > 2*own
		}
	}
	return space
}
