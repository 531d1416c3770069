package storage

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	cellkey "colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/wire"
)

// Names of the files.
const (
	nameIdentity         = "cell_id"
	nameIncarnation      = "incarnation"
	nameIncarnationCopy  = "incarnation.copy"
	nameCluster          = "cluster"
	namePeers            = "peers"
	nameSnapshot         = "state.snapshot"
	nameSnapshotPrevious = "state.snapshot.previous"
	nameLog              = "writes.log"
	nameLogPrevious      = "writes.log.previous"
	nameInventory        = "inventory"
	nameJoining          = "joining"
	nameBallast          = "ballast"
	nameLock             = "lock"
	suffixTemporary      = ".tmp"
	suffixDamaged        = ".damaged"
)

// Limits.
const (
	RecordMax   = 1 << 20   // one log entry
	SnapshotMax = 256 << 20 // one snapshot
	LogMax      = 64 << 20  // the log; snapshots keep it far below
	BallastSize = 1 << 20   // reserved for small files when the disk is full

	smallFileMax   = 64 << 10
	appendsMax     = 1024
	appendBytesMax = 4 << 20
	ticketsMax     = 1024
)

// DefaultWindow is the shortest time between two syncs of the log: appends within it share one.
const DefaultWindow = 20 * time.Millisecond

// Options configures Open.
type Options struct {
	// Completed is called once per save, with a nil error if the data is durable. It runs on the writer goroutine, or
	// the caller's if the queue is full, and must not block.
	Completed func(ticket uint64, err error)
	// MachineIDPath is /etc/machine-id by default.
	MachineIDPath string
	// BootID is the kernel boot ID, which distinguishes a process crash from a power cut. It defaults to the system's.
	BootID string
	// Window is DefaultWindow if zero.
	Window time.Duration
	// Random is crypto/rand by default.
	Random io.Reader
	// OnFault is called when another process deletes or modifies files, with a message, a remedy and whether they were
	// repaired. Rewrite requests a new snapshot. Both run on the writer goroutine and must not block.
	OnFault func(text, hint string, repaired bool)
	Rewrite func()
	// WatchInterval is watchInterval if zero.
	WatchInterval time.Duration
	// CheckJoining, if set, validates the data saved by SaveJoining. Invalid data counts as corruption.
	CheckJoining func(data []byte) error
}

// Loaded is the state read by Open.
type Loaded struct {
	Self wire.CellID
	// Incarnation is this run's incarnation, which is already durable.
	Incarnation uint32
	SecretHash  uint64
	Seed        [32]byte // private key; see identity.New
	Cluster     Cluster  // the Key is zero if the cell has no cluster yet
	Peers       []wire.Contact
	Snapshot    []byte   // nil: none
	Writes      [][]byte // own writes that the snapshot does not contain, oldest first
	// Joining is the data last passed to SaveJoining, or nil.
	Joining []byte
	// Predecessor is the identity that this start has replaced, if it was still readable.
	Predecessor cellkey.Identity
	// Renewed is set if the ID was regenerated because the identity files were missing or corrupt.
	Renewed bool
	// Rebooted is set if the directory was last opened during an earlier boot of the kernel.
	Rebooted bool
	// Lost, if not empty, names corrupt or missing files that may have held acknowledged writes. It persists across
	// restarts until SaveRecovered.
	Lost string
	// Damaged describes corruption that lost no acknowledged state.
	Damaged []string
	// Notes are log messages about repairs and discarded data.
	Notes []string
}

// Directory is an open state directory. Its saving methods implement cell.Storage.
type Directory struct {
	disk    disk
	lock    *os.File // nil in tests
	path    string
	options Options

	mutex    sync.Mutex // guards the fields below
	queue    queue
	sequence uint64 // last log sequence number assigned
	closed   bool

	wake chan struct{} // signals new work; capacity 1
	done chan struct{} // closed when the writer exits

	// Owned by the writer goroutine.
	writer      writer
	fileWatcher *fileWatcher // nil in tests without a real directory
}

// Errors returned by the Save methods, in addition to file system errors.
var (
	ErrQueueFull = errors.New("storage: write queue is full")
	ErrClosed    = errors.New("storage: closed")
	ErrLogFull   = errors.New("storage: writes.log has reached 64 MiB because snapshots keep failing")
	ErrTooLarge  = errors.New("storage: data exceeds the size limit")
)

// Open creates the directory if needed, locks it and loads its state. It persists a new incarnation so that dots are
// never reused, and replaces a cell ID copied from another machine. Missing or corrupt data is either an error or
// reported in Loaded.
func Open(path string, options Options) (*Directory, Loaded, error) {
	if options.MachineIDPath == "" {
		options.MachineIDPath = "/etc/machine-id"
	}

	machineID, err := readMachineID(options.MachineIDPath)
	if err != nil {
		return nil, Loaded{}, err
	}
	if err := makeDirectory(path); err != nil {
		return nil, Loaded{}, err
	}
	if err := checkFiles(path); err != nil {
		return nil, Loaded{}, err
	}

	disk, err := openSystemDisk(path)
	if err != nil {
		return nil, Loaded{}, err
	}

	lock, err := lockDirectory(disk)
	if err != nil {
		return nil, Loaded{}, errors.Join(err, disk.close())
	}
	if options.BootID == "" {
		options.BootID = readBootID()
	}

	d, loaded, err := prepare(disk, path, machineID, options)
	if err != nil {
		lock.Close()
		return nil, Loaded{}, errors.Join(err, disk.close())
	}

	d.lock, d.fileWatcher = lock, newFileWatcher(disk)
	go d.write()
	return d, loaded, nil
}

// openDisk is like Open but uses the given disk.
func openDisk(disk disk, path, machineID string, options Options) (*Directory, Loaded, error) {
	d, loaded, err := prepare(disk, path, machineID, options)
	if err == nil {
		go d.write()
	}
	return d, loaded, err
}

// prepare loads the state without starting the writer goroutine.
func prepare(disk disk, path, machineID string, options Options) (*Directory, Loaded, error) {
	if options.Window == 0 {
		options.Window = DefaultWindow
	}
	if options.Random == nil {
		options.Random = rand.Reader
	}
	if options.Completed == nil {
		options.Completed = func(uint64, error) {}
	}
	if options.OnFault == nil {
		options.OnFault = func(string, string, bool) {}
	}

	if options.Rewrite == nil {
		options.Rewrite = func() {}
	}
	if options.WatchInterval == 0 {
		options.WatchInterval = watchInterval
	}

	d := &Directory{
		disk: disk, path: path, options: options,
		wake: make(chan struct{}, 1), done: make(chan struct{}),
	}

	l := loader{disk: disk, writer: &d.writer, checkJoining: options.CheckJoining}
	d.writer = newWriter(disk)
	d.writer.bootID = options.BootID
	if err := l.load(machineID, options.Random); err != nil {
		d.writer.close()
		return nil, Loaded{}, err
	}

	d.sequence = l.sequence
	clear(d.writer.written)
	return d, l.loaded, nil
}

// Close flushes the queue and unlocks the directory.
func (d *Directory) Close() error {
	d.mutex.Lock()
	if d.closed {
		d.mutex.Unlock()
		<-d.done
		return nil
	}

	d.closed = true
	d.mutex.Unlock()
	d.signal()
	<-d.done

	err := d.writer.close()
	if d.lock != nil {
		err = errors.Join(err, d.lock.Close(), d.fileWatcher.disk.close())
	}

	return err
}

func (d *Directory) signal() {
	select {
	case d.wake <- struct{}{}:
	default:
	}
}

// located adds the directory and a remedy to a disk-full error.
func (d *Directory) located(err error) error {
	if err != nil && IsNoSpace(err) {
		return fmt.Errorf("%w: free some space in %s", err, d.path)
	}
	return err
}
