package reactor

import (
	"fmt"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// parking waits for a descriptor in the Go runtime's poller. Blocking in a system call instead keeps the runtime's
// monitor thread polling, which cost a fifth of the CPU time when forming a cluster on one machine.
type parking struct {
	file *os.File
	raw  syscall.RawConn
	look func(fd uintptr) bool
}

// newParking takes ownership of fd. look runs before each wait and after each event, must not block, and returns true
// to end the wait. Any event that it misses must make fd readable again.
func newParking(fd int, look func(fd uintptr) bool) (*parking, error) {
	if err := unix.SetNonblock(fd, true); err != nil {
		return nil, fmt.Errorf("making descriptor %d non-blocking: %w", fd, err)
	}

	p := &parking{file: os.NewFile(uintptr(fd), "reactor"), look: look}
	var err error
	p.raw, err = p.file.SyscallConn()
	if err != nil {
		return nil, err
	}

	return p, nil
}

// wait blocks until look returns true.
func (p *parking) wait() error { return p.raw.Read(p.look) }

func (p *parking) free() { _ = p.file.Close() }
