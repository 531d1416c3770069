package relay

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// All operators' logins are processes of one user, whom meshd allows api.UserClientsMax connections. A deploy key must
// not use those up, or no admin could log in to remove it. Each connection therefore needs a slot, which is a lock file.

// LockDirectoryName is the directory of the slots, in the home directory of the relay's user.
const LockDirectoryName = ".colloid-relay"

const (
	lookupsPerKey    = 2  // connections that read the roster, before the key's role is known
	streamsPerKey    = 24 // further connections of one deploy key
	streamsOfAllKeys = 40 // and of all deploy keys together

	slotTimeout  = 10 * time.Second
	slotInterval = 20 * time.Millisecond
)

var errNoSlot = errors.New("too many connections of this key, or of all deploy keys, are open on this host: close some")

// takeSlot waits for one of a pool's slots, and returns the function that frees it.
func (v *Server) takeSlot(pool string, size int) (free func(), err error) {
	if v.LockDirectory == "" {
		return func() {}, nil
	}
	if err := os.MkdirAll(v.LockDirectory, 0o700); err != nil {
		return nil, fmt.Errorf("count the connections: %w", err)
	}

	// Locks of other processes cannot be waited for together.
	for deadline := time.Now().Add(slotTimeout); time.Now().Before(deadline); time.Sleep(slotInterval) {
		for number := range size {
			file, err := os.OpenFile(filepath.Join(v.LockDirectory, fmt.Sprint(pool, ".", number)), os.O_RDONLY|os.O_CREATE, 0o600)
			if err != nil {
				return nil, fmt.Errorf("count the connections: %w", err)
			}
			if tryLock(file) {
				return func() { file.Close() }, nil
			}
			file.Close()
		}
	}

	return nil, errNoSlot
}

// takeStreamSlots waits until a deploy key may open another connection.
func (v *Server) takeStreamSlots() (free func(), err error) {
	freeOwn, err := v.takeSlot("stream-"+v.Operator.String(), streamsPerKey)
	if err != nil {
		return nil, err
	}

	freeShared, err := v.takeSlot("stream", streamsOfAllKeys)
	if err != nil {
		freeOwn()
		return nil, err
	}

	return func() {
		freeShared()
		freeOwn()
	}, nil
}
