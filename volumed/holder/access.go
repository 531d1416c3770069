package holder

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// ViewSuffix follows the name of the group in the name of a view's holder.
const ViewSuffix = ".view"

// Request asks a holder for access to its volume's files. The access lasts until the connection closes.
type Request struct {
	// Stop asks for the volume itself, once its workloads have stopped. Otherwise the holder mounts a view: a private
	// copy of the volume as a power cut right after a sync would leave it.
	Stop bool
	// Check asks to run e2fsck instead of giving access. With Stop it repairs the volume, after saving a copy of the
	// device unless NoUndo is set.
	Check, NoUndo bool
	// Revert turns a repair into writing back the copy that has this file name.
	Revert string
	// Count asks only for Grant.Writes, after a sync of the volume. It does not wait for other requests.
	Count bool
}

// CopyPattern matches the names of the copies of a device in its group's directory. The star stands for a time.
const CopyPattern = "before-fsck-*.img"

// CheckOutputMax is about the most output that is kept of e2fsck, in bytes.
const CheckOutputMax = 128 << 10

// Grant answers a Request. Unless it names a problem, it carries a descriptor of the root directory, or of a file
// with the output of e2fsck.
type Grant struct {
	Problem string
	Clean   bool   // the file system is consistent
	Copy    string // the path of the device's copy
	// Withheld is the number of blocks that the volume may not use, because of its hosts or its quota. A view does not show it.
	Withheld uint64
	Writes   Writes
	// Versions describes a view, or is nil. It travels as a second descriptor.
	Versions *Versions `json:"-"`
}

// Access sends a request to a holder, and returns its answer with the descriptor.
func (c Conn) Access(request Request) (*os.File, Grant, error) {
	var grant Grant
	if err := c.Send(request); err != nil {
		return nil, grant, err
	}

	descriptors, err := c.Receive(&grant)
	if err != nil {
		return nil, grant, fmt.Errorf("the volume was unmounted: %w", err)
	}
	if len(descriptors) == 2 {
		grant.Versions = readVersions(descriptors[1])
	}
	if len(descriptors) > 0 {
		return os.NewFile(uintptr(descriptors[0]), "volume"), grant, nil
	}

	return nil, grant, errors.New(grant.Problem)
}

// CountWrites syncs the holder's volume, and returns the count of the changes to its device, or zero after any failure.
func (c Conn) CountWrites() Writes {
	_, grant, _ := c.Access(Request{Count: true}) // the answer has no descriptor, which is an error for other requests
	return grant.Writes
}

// Skip waits for a message and discards it. It returns an error once the connection is closed.
func (c Conn) Skip() error {
	descriptors, err := c.Receive(&struct{}{})
	for _, fd := range descriptors {
		unix.Close(fd)
	}
	return err
}
