package blockd

import (
	"cmp"
	"sync/atomic"
	"time"

	"colloid.net/internal/diskbudget"
	"colloid.net/ipc/blockpb"
	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/store"
)

const (
	// A device without a quota starts with sizeFirst bytes. It grows when less than a quarter of it, or less than freeMin,
	// is available: by half, but by no less than sizeFirst. On a disk that is short of space it grows by as little as
	// stepMin, which makes images and old snapshots give way for the next step.
	sizeFirst = 512 << 20
	freeMin   = 384 << 20
	stepMin   = 64 << 20
	// freeUrgent is the available space below which a device grows even if a minority of its replicas has no room.
	freeUrgent = 256 << 20
)

func wholeMiB(bytes int64) int64 { return bytes &^ (1<<20 - 1) }

// replicaDisk implements replica.Disk.
type replicaDisk struct {
	directory string
	files     *replicaFiles
}

func (d replicaDisk) Room() int64 {
	disk, _ := diskbudget.Measure(d.directory) // a disk that does not answer has no room
	return disk.Room(diskbudget.Volumes)
}

func (d replicaDisk) Allocated() int64         { return d.files.image.allocated() }
func (d replicaDisk) Reserve(size int64) error { return d.files.reserve(size) }

func describeSpace(space *replica.Space, status *blockpb.Status) {
	status.AllocatedMib = uint32((logSize + space.Reserved() + store.ChecksumBytes(space.Reserved())) >> 20)
	status.Unreserved = space.Problem() != nil
	status.Starved = space.IsStarved()
	status.Problem = cmp.Or(status.Problem, describe(space.Problem()))
	if status.Starved {
		status.Problem = "its replica takes no writes: " + describe(space.Problem())
	}
}

func exactly(size int64) replica.Need {
	return replica.Need{Least: wholeMiB(size), Wanted: wholeMiB(size), IsUrgent: true}
}

// nextStep returns the need of a device without a quota.
func nextStep(size, available int64) replica.Need {
	if available >= max(freeMin, size/4) {
		return replica.Need{}
	}
	return replica.Need{
		Least:    min(size+stepMin, store.SizeMax),
		Wanted:   min(wholeMiB(size+max(sizeFirst, size/2)), store.SizeMax),
		IsUrgent: available < freeUrgent,
	}
}

// retiredInfix comes between the name of the group and a time in the name of a replica that was set aside.
const retiredInfix = ".retired-"

// retiredSpace is the disk space of a volume's retired replicas. It is polled, because an operator deletes them by hand.
type retiredSpace struct {
	mib         atomic.Uint32
	isMeasuring atomic.Bool
	due         time.Time
}

// current returns the last measurement in MiB, and starts another if that is old. It does not wait for the disk.
func (s *retiredSpace) current(directory string) uint32 {
	const interval = 10 * time.Second
	if time.Now().Before(s.due) || s.isMeasuring.Load() {
		return s.mib.Load()
	}

	s.due = time.Now().Add(interval)
	s.isMeasuring.Store(true)
	go func() {
		s.mib.Store(uint32(diskbudget.Allocated(directory+retiredInfix+"*/*") >> 20))
		s.isMeasuring.Store(false)
	}()

	return s.mib.Load()
}
