// Package holder is the protocol between blockd, which serves the block devices of synchronous volumes, and mountd,
// which has the privileges to mount them.
//
// mountd and each of its holders, one per mount, connect to a socket in blockd's state directory, and connect again when
// blockd restarts. They send Reports and receive Orders. Both describe a state and not a change. mountd treats blockd as
// compromised.
//
// Each holder also listens in its group's directory, and mountd in its state directory, for the Requests of volumed. One of
// those opens a Session, in which volumed asks blockd for snapshots.
package holder

import (
	"net"
	"os"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/packet"
)

// MemorySize is the size of the memory in which a holder keeps a mount's requests and its newest writes for blockd.
const MemorySize = 6 << 20

// SpareSize is the size of the first part of that memory, which blockd locks only while it needs it. The rest is always locked.
const SpareSize = 4752 << 10

const (
	socketName     = "holder.sock"
	messageMax     = 16 << 10 // mountd's own report lists the live directories
	descriptorsMax = 2        // /dev/fuse and the memory
	sendTimeout    = time.Second
)

// Report is a message to blockd. A holder's first Report carries /dev/fuse and the memory. A Report with one descriptor
// opens a Session.
type Report struct {
	// Group is empty in a report from mountd itself.
	Group string
	// Problem is why mountd starts no holder for a new volume, or why a holder failed to mount, limit or grow its volume.
	Problem     string
	PolicyError string
	// Directories is set in each report from mountd itself.
	Directories *Directories `json:",omitzero"`
	// DirectoryProblem is why a holder cannot mount its volume on a live directory.
	DirectoryProblem string `json:",omitzero"`
	// IsView is set by the holder of a view. Snapshot is the one to show, or 0 for the present data.
	IsView   bool
	Snapshot uint64
	// IsQuery asks blockd to send its order again. The other fields are then empty.
	IsQuery bool

	Mount       uint64 // random; identifies the mount
	Formatted   bool   // this holder has created a file system and flushed it
	Mounted     bool
	Reserved    bool  // a Request needs the workloads to be stopped
	Detached    bool  // no kernel has the file system mounted, and none will before a Request asks for that
	Busy        bool  // a Detach has failed with ErrBusy, so the mount ends
	Guarded     bool  // the last Order.Guard
	Released    bool  // mountd is stopping, and has told the holder to unmount
	EndedUnused bool  // the file system is unmounted for good, and neither a workload nor a Request could write files to it
	Reconnected bool  // an earlier blockd has served this mount
	KeptRunning bool  // a long lease from that blockd has lasted until the reconnection
	Size        int64 // the size of device that the file system has been fitted to, in bytes
	Used        int64
	Available   int64
	IsShort     bool // little is available, because the hosts have no room
	// Baseline is how many bytes the volume held when its hosts ran short of space, or 0 if they are not short.
	Baseline int64
	// The shares of the file system's blocks and inodes that are in use.
	BlocksPercent, InodesPercent uint32
	FileSystem                   FileSystem
}

// Directories describes the live directories of a host, without their paths.
type Directories struct {
	// Groups has an entry for each group with a live directory: the reason why that directory lacks its guard, or "".
	Groups map[string]string
}

// FileSystem is the condition of a volume's ext4.
type FileSystem uint8

// Conditions of a file system.
const (
	FileSystemOK         FileSystem = iota
	FileSystemErrors                // the kernel has met an error, and no check has finished since
	FileSystemCorrupt               // a check has found damage
	FileSystemConsistent            // the kernel has met an error, but a check has found no damage
)

// Order is a message from blockd.
type Order struct {
	// Group asks mountd to start a holder, unless the group has one. The other fields are for holders.
	Group string
	Goal  Goal
	Size  int64 // of the device, in bytes
	Lease int64 // CLOCK_BOOTTIME nanoseconds until which workloads may run
	Room  Room  // valid with the goal Mount
	// ShortLease is 0, unless Lease is the long one of a volume without other replicas. It is then the time until which the
	// device counts as working. While nothing is written, blockd sends a later one only in answer to Report.IsQuery.
	ShortLease int64
	// WriteBack asks the holder to flush the file system every few seconds.
	WriteBack bool
	// Guard keeps the volume from the live directories, because its data is about to be replaced.
	Guard bool `json:",omitzero"`
	// Discard asks the holder to discard the free blocks in a part of the device, unless it is empty.
	Discard Range
	// These are for a view: the reason for Abort, and whether its snapshot may have wrong data.
	Problem     string
	IsUntrusted bool
}

// Room is the space that a volume may take, in bytes.
type Room struct {
	Capacity  int64 // what the hosts could store of the device
	Allocated int64 // what they store of it now
	Quota     int64 // the operator's limit, or 0

	// Allowance is how much more than its baseline the volume may hold, whatever the capacity. A database needs a little space
	// for each commit, and must not fail because other files have taken the disks below their floor.
	Allowance int64
	// Baseline is the Report.Baseline of the previous mount.
	Baseline int64
	// Retained is the deleted data in protected snapshots, which counts as held. It is valid only with IsMeasured.
	Retained   int64
	IsMeasured bool
}

// Range is a part of a device, in bytes.
type Range struct{ Offset, Length int64 }

// NeedsGrowth reports whether a mounted file system should be larger than it is.
func (r *Report) NeedsGrowth(room Room) bool {
	if room.Quota > 0 {
		return room.Quota > r.Size
	}

	lacksBlocks := r.Used > r.Size/2 && room.Capacity > r.Size
	return lacksBlocks || r.InodesPercent > 75
}

// Goal is the state that a holder should reach.
type Goal uint8

// Goals. After Unmount or Abort the holder exits.
const (
	Wait    Goal = iota // change nothing
	Format              // create a file system
	Mount               // mount the file system, and grow it with the device
	Unmount             // admit no new workload, and unmount once the last has exited
	Abort               // fail all I/O, kill the workloads and unmount
)

// Conn is a connection between blockd and mountd or a holder.
type Conn struct{ *net.UnixConn }

// withAddress calls use with the socket's address. Going through /proc avoids the limit of 108 bytes.
func withAddress(directory string, use func(*net.UnixAddr) error) error {
	parent, err := unix.Open(directory, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return &os.PathError{Op: "open", Path: directory, Err: err}
	}
	defer unix.Close(parent)
	return use(&net.UnixAddr{Net: "unixpacket", Name: "/proc/self/fd/" + strconv.Itoa(parent) + "/" + socketName})
}

// Listen creates the socket in a directory. Only root and the caller's user can connect.
func Listen(directory string) (listener *net.UnixListener, err error) {
	err = withAddress(directory, func(address *net.UnixAddr) error {
		_ = os.Remove(address.Name) // left by the previous process
		listener, err = net.ListenUnix(address.Net, address)
		if err != nil {
			return err
		}
		listener.SetUnlinkOnClose(false)
		return os.Chmod(address.Name, 0o600)
	})

	return listener, err
}

// Dial connects to the socket in a directory.
func Dial(directory string) (conn Conn, err error) {
	err = withAddress(directory, func(address *net.UnixAddr) error {
		conn.UnixConn, err = net.DialUnix(address.Net, nil, address)
		return err
	})
	return conn, err
}

// Send sends a Report or an Order, with descriptors. It waits for at most a second.
func (c Conn) Send(message any, descriptors ...int) error {
	_ = c.SetWriteDeadline(time.Now().Add(sendTimeout)) // the write reports a closed socket
	return packet.Write(c.UnixConn, message, descriptors...)
}

// Receive reads a Report or an Order. The caller owns the descriptors.
func (c Conn) Receive(message any) (descriptors []int, err error) {
	buffer := buffers.Get().(*[messageMax]byte)
	defer buffers.Put(buffer)
	return packet.Read(c.UnixConn, buffer[:], message, descriptorsMax)
}

var buffers = sync.Pool{New: func() any { return new([messageMax]byte) }}

// Describe returns an error as text that fits a Report, or "" for nil.
func Describe(err error) string {
	if err == nil {
		return ""
	}
	text := err.Error()
	return text[:min(len(text), 300)]
}
