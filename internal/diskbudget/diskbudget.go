// Package diskbudget sets the order in which the users of a host's disk give way as it fills.
//
// The daemons run as separate users and share no ledger. Each compares the free space with its own floor, and frees or
// refuses only its own files. The floors are ordered, so what is cheapest to lose goes first. Live data never goes.
package diskbudget

import (
	"io/fs"
	"math"

	"golang.org/x/sys/unix"
)

// Floor is an amount of free space: a share of a small disk, or a fixed amount of a large one.
type Floor struct{ percent, limit int64 }

// The floors, in the order in which a filling disk reaches them. The rest is left to the daemons' own state.
var (
	// Caches is where unused images are removed.
	Caches = Floor{15, 10 << 30}
	// Logs is where old logs and usage samples are removed.
	Logs = Floor{13, 9 << 30}
	// History is where old automatic snapshots are removed, and where synchronous volumes show no free space. The space
	// below it lets protected snapshots keep the blocks that are overwritten.
	History = Floor{12, 8 << 30}
	// Snapshots is where no new snapshot of a snapshot volume is stored.
	Snapshots = Floor{8, 4 << 30}
	// Views is where the views of synchronous volumes get no more scratch space.
	Views = Floor{6, 2 << 30}
	// Images is where no image is fetched.
	Images = Floor{5, 1 << 30}
	// Writes is where synchronous volumes stop storing even the writes that their file systems have accepted.
	Writes = Floor{2, 256 << 20}
)

// VolumesRule explains the floor History to an operator who has to free space.
const VolumesRule = "volumes get only what is free beyond 12 % of a disk, or beyond 8 GiB if that is less"

// Reserve is the size of the file that a host with synchronous volumes keeps for the time when its disk is full.
var Reserve = Floor{5, 256 << 20}

// Of returns the floor in bytes for a disk of total bytes.
func (f Floor) Of(total int64) int64 { return min(total/100*f.percent, f.limit) }

// Disk describes a file system in bytes. Free excludes FreeForRoot, the unused blocks that only root may use.
type Disk struct{ Free, FreeForRoot, Total int64 }

// Measure describes the file system that holds path.
func Measure(path string) (Disk, error) {
	var stat unix.Statfs_t
	if err := unix.Statfs(path, &stat); err != nil {
		return Disk{}, &fs.PathError{Op: "statfs", Path: path, Err: err}
	}

	blockSize := int64(stat.Bsize)
	free := int64(stat.Bavail) * blockSize
	return Disk{Free: free, FreeForRoot: max(0, int64(stat.Bfree)*blockSize-free), Total: int64(stat.Blocks) * blockSize}, nil
}

// Room returns the free bytes above a floor. It is negative below the floor.
func (d Disk) Room(f Floor) int64 { return d.Free - f.Of(d.Total) }

// Advertise converts room from bytes to the MiB that a host reports to the cluster. It repeats the previous report while
// that is within about 3 %, so that a busy disk causes little gossip. Only a disk without any room reports 0.
func Advertise(room int64, previous uint32) uint32 {
	mib := min((max(room, 0)+1<<20-1)>>20, math.MaxUint32)
	change := mib - int64(previous)
	if max(change, -change) <= mib/32 {
		return previous
	}
	return uint32(mib)
}
