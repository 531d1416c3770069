package ring

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/unixsock"
)

const (
	descriptorFrameSize = 8
	// descriptorTimeout is how long SendDescriptor may block before the link fails.
	descriptorTimeout = time.Second
	// UnclaimedMax is the maximum number of received descriptors that are waiting to be claimed.
	UnclaimedMax = 64
)

// Descriptor passing errors. After any of them, the caller must close the link.
var (
	ErrDescriptorFrame = errors.New("ring: malformed descriptor message, expected 8 bytes and one descriptor")
	ErrDescriptorFlood = fmt.Errorf("ring: peer passed more than %d unrequested descriptors", UnclaimedMax)
	ErrDescriptorTag   = errors.New("ring: peer passed two descriptors with the same tag")
)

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

// Descriptors matches received descriptors with claims, in either order. It is safe for concurrent use.
type Descriptors struct {
	mutex  sync.Mutex
	closed bool
	came   map[uint64]*os.File
	wanted map[uint64]func(*os.File)
	// abandoned lists cancelled tags whose descriptors may still arrive. The oldest is evicted first.
	abandoned []uint64
}

// abandonedMax exceeds the number of requests that a cell can have in flight.
const abandonedMax = 512

// Put delivers a descriptor to its claimant or stores it. On error it closes file, and the caller must close the link.
func (d *Descriptors) Put(tag uint64, file *os.File) error {
	claim, err := d.put(tag, file)
	if err != nil {
		file.Close()
		return err
	}
	if claim != nil {
		claim(file)
	}

	return nil
}

func (d *Descriptors) put(tag uint64, file *os.File) (func(*os.File), error) {
	d.mutex.Lock()
	defer d.mutex.Unlock()

	if d.closed {
		return nil, ErrClosed
	}
	if claim, waits := d.wanted[tag]; waits {
		delete(d.wanted, tag)
		return claim, nil
	}
	if i := slices.Index(d.abandoned, tag); i >= 0 {
		d.abandoned = slices.Delete(d.abandoned, i, i+1)
		return func(file *os.File) { file.Close() }, nil
	}

	if _, twice := d.came[tag]; twice {
		return nil, ErrDescriptorTag
	}
	if len(d.came) >= UnclaimedMax {
		return nil, ErrDescriptorFlood
	}
	if d.came == nil {
		d.came = map[uint64]*os.File{}
	}

	d.came[tag] = file
	return nil, nil
}

// Claim calls take with the descriptor for tag: immediately if it has arrived, otherwise from Put. take owns the file.
// A second claim for a tag replaces the first.
func (d *Descriptors) Claim(tag uint64, take func(*os.File)) {
	d.mutex.Lock()
	file := d.came[tag]
	delete(d.came, tag)
	if file == nil && !d.closed {
		if d.wanted == nil {
			d.wanted = map[uint64]func(*os.File){}
		}
		d.wanted[tag] = take
	}

	d.mutex.Unlock()
	if file != nil {
		take(file)
	}
}

// Abandon cancels a claim. The descriptor is closed, now or on arrival.
func (d *Descriptors) Abandon(tag uint64) {
	d.mutex.Lock()
	defer d.mutex.Unlock()

	if _, waits := d.wanted[tag]; waits {
		delete(d.wanted, tag)
		if len(d.abandoned) >= abandonedMax {
			d.abandoned = slices.Delete(d.abandoned, 0, 1)
		}
		d.abandoned = append(d.abandoned, tag)
	}

	if file := d.came[tag]; file != nil {
		delete(d.came, tag)
		file.Close()
	}
}

// Close closes unclaimed descriptors and drops pending claims.
func (d *Descriptors) Close() {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	d.closed = true
	for _, file := range d.came {
		file.Close()
	}
	d.came, d.wanted = nil, nil
}
