package edits

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

var lockFlags = map[lockKind]int{shared: unix.LOCK_SH, exclusive: unix.LOCK_EX, exclusiveIfFree: unix.LOCK_EX | unix.LOCK_NB}

// lock locks a file that only root can open, so that no other user can keep edits from being sent.
func lock(path string, kind lockKind) (unlock func(), err error) {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}

	err = unix.Flock(int(file.Fd()), lockFlags[kind])
	if err == nil {
		return func() { file.Close() }, nil
	}

	file.Close()
	if errors.Is(err, unix.EWOULDBLOCK) {
		return nil, errDeploying
	}
	return nil, fmt.Errorf("lock %s: %w", path, err)
}
