package blockd

import (
	"cmp"
	"log/slog"
	"sync/atomic"
	"time"

	"colloid.net/internal/diskbudget"
	"colloid.net/ipc/blockpb"
	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/store"
	"colloid.net/volumed/blockd/undo"
	"colloid.net/volumed/holder"
)

const (
	// firstSizeMax limits the first size of a device without a quota. A device much larger than its hosts' disks would look
	// almost full to a program that computes a percentage.
	firstSizeMax = 256 << 30
	// formatRoom is the room that a new file system needs, unless its device is smaller.
	formatRoom = 48 << 20
	// allowanceMin is the least holder.Room.Allowance. It lets a small database commit.
	allowanceMin = 2 << 20
	// mountSpace is the credit without which a mount that is bound to need space does not begin.
	mountSpace = 8 * extentSize

	// A mount whose writes wait for space for so long is aborted. Its writers could not be killed, and no file be deleted.
	noSpaceTimeout = time.Minute
	// noSpaceTimeoutClosing takes its place while the volume should be unmounted anyway.
	noSpaceTimeoutClosing = 10 * time.Second
)

func wholeMiB(bytes int64) int64 { return bytes &^ (1<<20 - 1) }

// volumeRoom is what a leader remembers of the space for its volume.
type volumeRoom struct {
	replica.Room
	isKnown bool  // it stays set while a majority does not answer
	quota   int64 // the last one that came with a command to mount
	// hasRunOut is set from the abort of a mount for lack of space until the next one begins, or an operator discards something.
	hasRunOut bool
}

// negligible returns the bytes that make no difference to the disks. No snapshot is evicted for so few, so that a large volume does
// not cost the small ones their history.
func (r volumeRoom) negligible() int64 { return diskbudget.History.Of(r.DiskSize) / 100 }

// isMostlyOwn reports whether the bytes that the volume has taken since a snapshot are more than all others have taken.
func (r volumeRoom) isMostlyOwn(takenByVolume int64, since undo.Snapshot) bool {
	takenByOthers := since.Potential - r.Potential
	return r.isKnown && takenByVolume > max(takenByOthers, r.negligible())
}

// isExhausted reports whether the volume has used up the space that is meant for its protected snapshots. The caller holds the mutex.
func (v *volume) isExhausted() bool {
	return v.space.Allocated()-v.usage.evictable() > v.room.Exhausted
}

// isOutOfSpace reports whether writes wait for space, or soon may. The caller holds the mutex.
func (v *volume) isOutOfSpace() bool {
	if !v.room.isKnown {
		return false
	}

	writesWait := v.room.Blocked > 0 || v.room.hasRunOut
	return writesWait || v.awaitsSpace() || v.isExhausted()
}

// awaitsSpace reports whether the volume is not mounted because its disks are full. The caller holds the mutex.
func (v *volume) awaitsSpace() bool { return v.mount != nil && v.mount.lacksSpace }

// isJammed reports whether the volume has been unable to store any change for a while. The caller holds the mutex.
func (v *volume) isJammed() bool {
	isBlocked := v.room.isKnown && v.room.Blocked > 0
	return v.replica != nil && isBlocked && v.space.IsJammed()
}

// admitMount decides whether the kernel may mount the file system. A mount that waits for space cannot be killed, and blocks sync(2) for
// the whole host. Until it is admitted, the holder and the undo log run without it, so snapshots can be read, deleted and restored.
func (v *volume) admitMount(state *store.State) {
	m := v.mount
	m.hasBegun = m.hasBegun || m.report.Mounted || m.report.Detached
	if m.hasBegun || !state.Formatted {
		v.space.Await(replica.Demand{})
		v.room.hasRunOut = false
		m.lacksSpace = false
		return
	}

	// Each write of a mount has to save a block for a protected snapshot, even its first. The reserve would let such a volume be mounted
	// again, but not be written.
	var demand replica.Demand
	isProtected := m.history != nil && m.history.log != nil && len(v.protectedOf(m.history.log.State().Snapshots)) > 0
	if isProtected || v.room.hasRunOut {
		demand = replica.Demand{Bytes: mountSpace, SparesReserve: isProtected && v.room.hasRunOut}
	}

	if isMet, isKnown := v.space.Await(demand); isKnown {
		m.lacksSpace = !isMet
	}
}

// maintainSpace updates the room, and aborts a mount that has found none.
func (v *volume) maintainSpace(want *blockpb.Desired, status *replica.Status) {
	m := v.mount
	isClosing := m != nil && (m.closing || m.report.Released)
	isInUse := m != nil && (m.report.Mounted || m.report.Detached)
	isUnused := !isInUse && !isClosing
	v.maintainUsage(status)
	v.space.Maintain(status.State.Formatted && isUnused)
	if status.HasLeader && !status.Leading {
		v.room.hasRunOut = false
	}

	if want.GetMount() {
		v.room.quota = want.Quota
	}

	room, isKnown := v.space.Room()
	if !isKnown {
		v.room.isKnown = v.room.isKnown && m != nil
		return
	}

	v.room.Room = room
	v.room.isKnown = true
	isOverdue := room.Blocked > noSpaceTimeout || (isClosing && room.Blocked > noSpaceTimeoutClosing)
	isMounted := m != nil && !m.aborted
	if isMounted && isOverdue && m.hasWriters() {
		slog.Error("writes have waited too long for disk space", "volume", v.group, "cell", room.Cell, "waited", room.Blocked)
		v.room.hasRunOut = true
		v.abortMount()
	}
}

// hasWriters reports whether the kernel or a restore may be waiting for the device. The caller holds the mutex.
func (m *mount) hasWriters() bool {
	return !m.lacksSpace || (m.history != nil && m.history.waiters > 0)
}

// holderRoom returns the room for the file system. Snapshots count as free space, unless they are protected.
func (v *volume) holderRoom() holder.Room {
	allocated, protected := v.space.Allocated(), v.usage.protected.Total()
	capacity := max(0, v.room.Capacity-protected)

	// ext4 takes the blocks of deleted files for free, even where a snapshot needs them and no trim can tell.
	isExhausted := v.isExhausted()
	if protected > v.room.negligible() && isExhausted {
		capacity = 0
	}

	room := holder.Room{
		Capacity: wholeMiB(capacity), Allocated: wholeMiB(max(0, allocated-v.usage.size)), Quota: v.room.quota,
		Retained: v.usage.valued.Discarded, IsMeasured: v.usage.isMeasured,
	}
	if !isExhausted && v.room.Blocked == 0 {
		room.Allowance = max(v.room.negligible(), allowanceMin)
	}
	return room
}

// lacksRoomToFormat reports whether the volume has no file system yet, and the hosts have no room for one.
func (v *volume) lacksRoomToFormat(state *store.State) bool {
	return !state.Formatted && v.room.Capacity < min(formatRoom, cmp.Or(v.room.quota, formatRoom))
}

// grow enlarges the device if it should be larger, which takes no disk space. report is nil unless it is mounted.
func (v *volume) grow(state *store.State, report *holder.Report) {
	if state.Size == 0 && !state.HasHistory() {
		v.replica.AddHistory(historyLayout.HistoryEnd)
		signalAfterCommit(v.wake)
		return
	}

	if wanted := deviceSize(state.Size, v.room, report); wanted > state.Size {
		v.replica.Grow(wanted)
		signalAfterCommit(v.wake)
	}
}

// deviceSize returns the size that a device should have.
func deviceSize(size int64, room volumeRoom, report *holder.Report) int64 {
	switch {
	case room.quota > 0:
		return wholeMiB(min(room.quota, dataSizeMax))
	case size == 0:
		return wholeMiB(min(room.DiskSize, firstSizeMax))
	case report != nil && report.NeedsGrowth(holder.Room{Capacity: room.Capacity}):
		return min(2*size, dataSizeMax)
	}
	return size
}

// describeSpace adds the disk space of the open replica to its status.
func (v *volume) describeSpace(s *replica.Status, status *blockpb.Status) {
	allocated := v.space.Allocated()
	status.AllocatedMib = uint32((logSize + allocated + store.ChecksumBytes(allocated)) >> 20)
	status.Starved = v.space.IsStarved()
	if status.Starved {
		status.Problem = "its disk is full, so its replica takes no writes"
	}
	if !s.Leading || !v.room.isKnown {
		return
	}
	if v.room.Blocked > 0 && v.mount != nil && v.mount.report.Mounted {
		status.Problem = "writes wait for disk space; after a minute, the services stop until there is space"
	}

	status.History = v.usage.describe()
	if status.History != nil {
		status.History.AtRisk = v.usage.atRisk(v.room, allocated)
		v.suggestDeletion(status.History)
	}
	status.Tidying = s.State.Formatted && v.needsTidying()

	forData := v.holderRoom()
	room := min(forData.Capacity, cmp.Or(v.room.quota, s.State.Size)) - forData.Allocated
	isShort := v.room.Blocked > 0 || v.awaitsSpace() || v.lacksRoomToFormat(&s.State)
	if m := v.mount; m != nil && m.report.Mounted {
		room = m.report.Available
		isShort = isShort || m.report.IsShort
	}

	status.RoomMib = diskbudget.Advertise(room, v.status.Load().GetRoomMib())
	if isShort {
		status.ShortCell = v.room.Cell
	}
}

// retiredInfix comes between the name of the group and a time in the name of a replica that was set aside.
const retiredInfix = ".retired-"

// retiredSpace is the disk space of a volume's retired replicas. It is polled, because an operator deletes them by hand.
type retiredSpace struct {
	mib         atomic.Uint32
	hasUnmerged atomic.Bool // see blockpb.Status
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
		s.hasUnmerged.Store(diskbudget.Allocated(directory+retiredInfix+"*"+blockpb.UnmergedSuffix+"/*") > 0)
		s.isMeasuring.Store(false)
	}()

	return s.mib.Load()
}
