package ring

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/unixsock"
)

const (
	descriptorFrameSize = 8
	// descriptorTimeout is how long SendDescriptor may block before the link fails.
	descriptorTimeout = time.Second
)

// ErrDescriptorFrame means that the peer violated the protocol. The caller must close the link.
var ErrDescriptorFrame = errors.New("ring: malformed descriptor message, expected 8 bytes and one descriptor")

// SendDescriptor passes a descriptor from a helper to meshd, with the tag that meshd chose. The caller keeps ownership
// of file. It may block for up to a second, and a send error breaks the link.
func (l *Link) SendDescriptor(tag uint64, file *os.File) error {
	l.descriptorMutex.Lock()
	defer l.descriptorMutex.Unlock()

	if err := l.Err(); err != nil {
		return err
	}

	var frame [descriptorFrameSize]byte
	binary.BigEndian.PutUint64(frame[:], tag)
	raw, err := file.SyscallConn()
	if err != nil {
		return fmt.Errorf("ring: prepare descriptor for passing: %w", err)
	}

	var sendErr error
	err = raw.Control(func(fd uintptr) { // Fd would make the file blocking
		rights := unix.UnixRights(int(fd))
		_ = l.conn.SetWriteDeadline(time.Now().Add(descriptorTimeout))
		n, control, err := l.conn.WriteMsgUnix(frame[:], rights, nil)
		if err == nil && (n != len(frame) || control != len(rights)) {
			err = io.ErrShortWrite
		}
		sendErr = err
	})
	if err != nil {
		return fmt.Errorf("ring: prepare descriptor for passing: %w", err) // nothing was sent, so the link is intact
	}

	if sendErr != nil {
		sendErr = fmt.Errorf("ring: pass descriptor: %w", sendErr)
		l.fail(sendErr)
		l.Interrupt()
	}

	return sendErr
}

// ReceiveDescriptor blocks until the peer passes a descriptor or the link closes. The caller owns the file. Every error
// is fatal: io.EOF means that the peer closed, and others are protocol violations.
func (l *Link) ReceiveDescriptor() (tag uint64, file *os.File, err error) {
	var frame [descriptorFrameSize]byte
	control := make([]byte, unix.CmsgSpace(4*2)) // space to detect a surplus descriptor
	n, controlLength, flags, _, err := l.conn.ReadMsgUnix(frame[:], control)
	if err != nil || n == 0 {
		peerClosed := err == nil || errors.Is(err, io.EOF)
		if peerClosed || errors.Is(err, os.ErrClosed) || l.closed.Load() {
			err = io.EOF
		}
		l.fail(ErrClosed)
		return 0, nil, err
	}

	descriptors, err := unixsock.Descriptors(control[:controlLength])
	oneDescriptor := err == nil && len(descriptors) == 1 && flags&unix.MSG_CTRUNC == 0
	if !oneDescriptor || n != descriptorFrameSize {
		unixsock.Close(descriptors)
		l.fail(ErrDescriptorFrame)
		return 0, nil, ErrDescriptorFrame
	}

	return binary.BigEndian.Uint64(frame[:]), os.NewFile(uintptr(descriptors[0]), "passed"), nil
}
