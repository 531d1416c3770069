// Package unixsock provides utilities for Unix sockets.
//
// Descriptors in a message's control data are open as soon as it is received, so the receiver must close them even if
// it rejects the message. The kernel closes any that do not fit in the control buffer and sets MSG_CTRUNC.
package unixsock

import (
	"encoding/binary"
	"errors"

	"golang.org/x/sys/unix"
)

// ErrControl means that control data is not a sequence of SCM_RIGHTS messages.
var ErrControl = errors.New("unixsock: malformed control data")

// Descriptors returns all descriptors in control. It returns them even with ErrControl, so that the caller can close
// them.
func Descriptors(control []byte) (list []int, err error) {
	messages, parseErr := unix.ParseSocketControlMessage(control)
	if parseErr != nil {
		return nil, ErrControl
	}

	for _, m := range messages {
		// unix.ParseUnixRights panics if the length is not a multiple of four.
		if m.Header.Level != unix.SOL_SOCKET || m.Header.Type != unix.SCM_RIGHTS || len(m.Data)%4 != 0 {
			err = ErrControl
			continue
		}
		for data := m.Data; len(data) > 0; data = data[4:] {
			list = append(list, int(int32(binary.NativeEndian.Uint32(data))))
		}
	}

	return list, err
}

// Close closes all descriptors in list.
func Close(list []int) {
	for _, fd := range list {
		_ = unix.Close(fd)
	}
}
