package holder

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// DraftDirectory is in the root of a volume while volumed unpacks files there. The next mount deletes it.
const DraftDirectory = ".import"

// Request is a message from volumed to a holder or to mountd. The access that it gets lasts until the connection closes.
type Request struct {
	Action Action
	// Group and Snapshot are for a request to mountd.
	Group    string `json:",omitzero"`
	Snapshot uint64 `json:",omitzero"`
	// MustCheck is set for the View of a backup, which e2fsck must find consistent before the kernel mounts it.
	MustCheck bool `json:",omitzero"`
}

// Action is what a Request asks for.
type Action string

// Actions that begin a connection.
const (
	// Connect asks mountd for the socket of a Session.
	Connect Action = "connect"
	// View asks for the root of a private copy of the volume. mountd shows a snapshot. A holder shows the present data, as a power
	// cut right after a sync would leave it.
	View Action = "view"
	// Stage asks mountd for an empty file. Once that has the disk image of a backup, Attach checks and mounts it.
	Stage Action = "stage"
	// Sync syncs the volume, and asks for its root. The workloads keep running.
	Sync Action = "sync"
	// Check runs e2fsck without repairs, and asks for its output. Unless the volume is detached, it checks a view.
	Check Action = "check"
	// Reserve asks for the root of the volume, once its workloads have stopped.
	Reserve Action = "reserve"
	// Detach stops the workloads and unmounts the volume. If the connection then closes without a Release, the holder exits.
	// It also exits after ErrBusy.
	Detach Action = "detach"
)

// Actions that may follow a Detach, besides Check and another Detach.
const (
	Erase   Action = "erase"   // create an empty file system
	Repair  Action = "repair"  // like Check, but with repairs
	Attach  Action = "attach"  // mount the volume, and ask for its root
	Release Action = "release" // let the workloads use the mounted volume
)

// CheckOutputMax is about the most output that is kept of e2fsck, in bytes.
const CheckOutputMax = 128 << 10

// Grant answers a Request. Unless it has an error, it carries the descriptor that the action asks for.
type Grant struct {
	// IsUnused is set if neither a workload nor a Request has been able to write files since the volume was mounted.
	IsUnused bool
	// IsLive is set if processes of the host may use the volume through a live directory. IsGuarded is the holder's Order.Guard.
	IsLive, IsGuarded bool

	Error *Error `json:",omitzero"`
	Mount uint64 // see Report
	Clean bool   // the file system is consistent
	// Withheld is the number of blocks that the volume may not use, because of its hosts or its quota.
	Withheld uint64
	// IsUntrusted is set for the view of a snapshot that may have wrong data.
	IsUntrusted bool
}

// Access sends a request, and returns the answer with its descriptor. The file is nil for an action that asks for none.
func (c Conn) Access(request Request) (*os.File, Grant, error) {
	var grant Grant
	if err := c.Send(request); err != nil {
		return nil, grant, fmt.Errorf("the volume was unmounted: %w", err)
	}

	descriptors, err := c.Receive(&grant)
	switch {
	case err != nil:
		return nil, grant, fmt.Errorf("the volume was unmounted: %w", err)
	case grant.Error != nil:
		return nil, grant, grant.Error
	case len(descriptors) == 0:
		return nil, grant, nil
	}
	return os.NewFile(uintptr(descriptors[0]), "volume"), grant, nil
}

// Skip waits for a message and discards it. It returns an error once the connection is closed.
func (c Conn) Skip() error {
	descriptors, err := c.Receive(&struct{}{})
	for _, fd := range descriptors {
		unix.Close(fd)
	}
	return err
}
