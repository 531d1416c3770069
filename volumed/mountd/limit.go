package mountd

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"colloid.net/volumed/holder"
)

const (
	inodeSize = 256
	// journalMax is the size of the journal of all but small volumes. The default of mke2fs would reach 1 GiB.
	journalMax = 32 << 20
	// shortRoom is the available space below which a volume reports that its hosts are full.
	shortRoom = 32 << 20
)

// limiter makes a file system show the room that its hosts have, by means of the blocks that ext4 withholds even from root.
// Writes that ext4 has already accepted still succeed, and a new mount forgets the limit.
type limiter struct {
	room     holder.Room
	reserved uint64 // the blocks that are withheld
	failure  error

	hasRoom  bool  // blockd has sent one
	baseline int64 // see holder.Report
}

func (l *limiter) setRoom(room holder.Room) {
	if !l.hasRoom {
		l.baseline = room.Baseline
	}

	l.hasRoom = true
	l.room = room
}

// capacity returns how many bytes a file system may take that now takes used. It notes the beginning and the end of a shortage.
func (l *limiter) capacity(used int64) int64 {
	room := l.room
	baseline := cmp.Or(l.baseline, used+room.Retained)
	if room.Capacity-used > room.Allowance {
		baseline = 0
	}
	if room.IsMeasured {
		l.baseline = baseline
	}

	if baseline == 0 || room.Allowance == 0 {
		return room.Capacity
	}
	return max(room.Capacity, baseline+room.Allowance-room.Retained)
}

// journalSize returns the bytes of the journal of a new file system.
func journalSize(deviceSize int64) int64 {
	return min(max(deviceSize/32&^(1<<20-1), 4<<20), journalMax)
}

// ext4Setting returns the path of an attribute of the file system on a loop device.
func ext4Setting(loop, name string) string {
	return filepath.Join("/sys/fs/ext4", filepath.Base(loop), name)
}

// overheadOf returns the disk space that a file system takes besides its used blocks.
func overheadOf(fs *unix.Statfs_t, size int64) int64 {
	return journalSize(size) + int64(fs.Files-fs.Ffree)*inodeSize&^(1<<20-1)
}

// reservedBlocks returns how many blocks of a file system on a device of size bytes must stay unused, and whether the
// hosts are the reason. It does not depend on the used blocks, so a fast writer cannot get ahead of it.
func reservedBlocks(fs *unix.Statfs_t, size int64, room holder.Room) (blocks uint64, isForHosts bool) {
	total := int64(fs.Blocks)
	overhead := overheadOf(fs, size)
	reserveFor := func(bytes int64) int64 { return min(total, total-(max(0, bytes)-overhead)/blockSize) }

	least := min(total/50, 4096) // what ext4 keeps for its own metadata by default
	if room.Quota > 0 && room.Quota < size {
		least = max(least, reserveFor(room.Quota))
	}

	forHosts := reserveFor(room.Capacity)
	return uint64(max(least, forHosts)), forHosts > least
}

// limit applies the room to the mounted file system, and updates fs.
func (k *keeper) limit(fs *unix.Statfs_t) {
	l := &k.limiter
	used := int64(fs.Blocks-fs.Bfree)*blockSize + overheadOf(fs, k.report.Size)
	room := l.room
	room.Capacity = l.capacity(used)
	k.report.Baseline = l.baseline

	blocks, isForHosts := reservedBlocks(fs, k.report.Size, room)
	if blocks != l.reserved || l.failure != nil {
		if k.report.Problem == holder.Describe(l.failure) {
			k.report.Problem = ""
		}

		l.reserved = blocks
		l.failure = nil
		if err := os.WriteFile(ext4Setting(k.loop, "reserved_clusters"), []byte(strconv.FormatUint(blocks, 10)), 0); err != nil {
			l.failure = fmt.Errorf("the volume shows more free space than its hosts have, so writes will wait when they are full: %w", err)
			k.report.Problem = holder.Describe(l.failure)
		}
	}

	k.access.withheld.Store(blocks)
	fs.Bavail = fs.Bfree - min(blocks, fs.Bfree)
	k.report.IsShort = isForHosts && l.room.Capacity-used < shortRoom
}
