// Package evil tests the real runnerd against a compromised meshd that sends hostile commands, corrupts shared memory
// and floods descriptors. Nothing outside host policy may run, the canaries must be untouched, and runnerd must neither
// crash nor grow without bound.
package evil

import (
	"errors"
	"net"

	"golang.org/x/sys/unix"
)

// Rings provides raw, unchecked access to runnerd's shared memory.
type Rings struct {
	File   int // the shared memory
	Events [2]int
	Memory []byte
}

// Take receives the hello and maps the memory.
func Take(conn *net.UnixConn) (*Rings, error) {
	hello, control := make([]byte, 64), make([]byte, 256)
	_, n, _, _, err := conn.ReadMsgUnix(hello, control)
	if err != nil {
		return nil, err
	}

	messages, err := unix.ParseSocketControlMessage(control[:n])
	if err != nil || len(messages) != 1 {
		return nil, errors.Join(err, errors.New("evil: received no descriptors"))
	}

	descriptors, err := unix.ParseUnixRights(&messages[0])
	if err != nil || len(descriptors) != 3 {
		return nil, errors.Join(err, errors.New("evil: expected three descriptors"))
	}

	var stat unix.Stat_t
	if err := unix.Fstat(descriptors[0], &stat); err != nil {
		return nil, err
	}

	memory, err := unix.Mmap(descriptors[0], 0, int(stat.Size), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, err
	}

	return &Rings{File: descriptors[0], Events: [2]int{descriptors[1], descriptors[2]}, Memory: memory}, nil
}

// Close unmaps the memory and closes the descriptors.
func (r *Rings) Close() {
	_ = unix.Munmap(r.Memory)
	unix.Close(r.File)
	unix.Close(r.Events[0])
	unix.Close(r.Events[1])
}
