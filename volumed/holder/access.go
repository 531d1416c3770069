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
}

// Grant answers a Request. Unless it names a problem, it carries a descriptor of the root directory.
type Grant struct{ Problem string }

// Access sends a request to a holder, and returns the root of the file system.
func (c Conn) Access(request Request) (*os.File, error) {
	var grant Grant
	if err := c.Send(request); err != nil {
		return nil, err
	}

	descriptors, err := c.Receive(&grant)
	if err != nil {
		return nil, fmt.Errorf("the volume was unmounted: %w", err)
	}
	if len(descriptors) == 1 {
		return os.NewFile(uintptr(descriptors[0]), "volume"), nil
	}

	for _, fd := range descriptors {
		unix.Close(fd)
	}

	return nil, errors.New(grant.Problem)
}

// Skip waits for a message and discards it. It returns an error once the connection is closed.
func (c Conn) Skip() error {
	descriptors, err := c.Receive(&struct{}{})
	for _, fd := range descriptors {
		unix.Close(fd)
	}
	return err
}
