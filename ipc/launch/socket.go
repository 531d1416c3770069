// Package launch passes connected sockets from the launcher to its children.
//
// Each child inherits a SOCK_SEQPACKET launcher socket. When meshd or a helper starts, the launcher creates a
// SOCK_STREAM pair and sends one end to each, in a datagram that names the peer. A datagram without a descriptor is a
// Notice. EOF means that the launcher has died; the child then exits and leaves workloads running.
//
// A receiver accepts one descriptor per datagram and closes any others. Names are at most NameMax bytes of [a-z0-9].
package launch

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/unixsock"
)

// NameMax bounds the name in a datagram.
const NameMax = 32

// Exit statuses that prevent a restart. The launcher restarts a child after any other status, including 0. These avoid
// 2 to 5, which the Go runtime uses for crashes.
const (
	// ExitMisconfigured means that the configuration is invalid (EX_CONFIG in sysexits.h).
	ExitMisconfigured = 78
	// ExitLeft means that meshd has left its cluster. The launcher stops the helpers and exits.
	ExitLeft = 79
)

// HelpersVariable is the environment variable that lists the started helpers for meshd, separated by commas.
const HelpersVariable = "COLLOID_HELPERS"

// GossipDelayVariable is the environment variable with which tests make meshd's gossip leave late, by a duration such as
// "1500ms". That turns rare races between cells into certain ones.
const GossipDelayVariable = "COLLOID_TEST_GOSSIP_DELAY"

// descriptorsMax leaves space for surplus descriptors, so that they are detected and closed.
const descriptorsMax = 4

// Errors of this package.
var (
	// ErrMalformed means that a datagram did not carry a valid name and exactly one descriptor.
	ErrMalformed = errors.New("launch: malformed datagram")
	// ErrFull means that the child is not reading its launcher socket.
	ErrFull = errors.New("launch: socket is full because the child is not reading")
)

// Pair creates a launcher socket: ours for the launcher and theirs for the child. Both are close-on-exec.
func Pair() (ours, theirs *os.File, err error) {
	return pair(unix.SOCK_SEQPACKET)
}

// Connection creates a stream socket pair whose ends can be passed to Send.
func Connection() (a, b *os.File, err error) {
	return pair(unix.SOCK_STREAM)
}

func pair(kind int) (a, b *os.File, err error) {
	ends, err := unix.Socketpair(unix.AF_UNIX, kind|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("launch: socketpair: %w", err)
	}
	return os.NewFile(uintptr(ends[0]), "supply"), os.NewFile(uintptr(ends[1]), "supply"), nil
}

// Send passes a named connection to a child. It returns ErrFull rather than block. The caller must still close
// connection.
func Send(ours *os.File, name string, connection *os.File) error {
	if !validName([]byte(name)) {
		return fmt.Errorf("launch: invalid name %q", name)
	}

	rights := unix.UnixRights(int(connection.Fd()))
	err := unix.Sendmsg(int(ours.Fd()), []byte(name), rights, nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
	if errors.Is(err, unix.EAGAIN) {
		return ErrFull
	}
	if err != nil {
		return fmt.Errorf("launch: send %s: %w", name, err)
	}

	return nil
}

// Receiver reads the launcher socket in a child.
type Receiver struct {
	// Notices, if not nil, is called by Next for each notice. Set it before calling Next.
	Notices    func(Notice)
	connection *net.UnixConn
}

// NewReceiver takes over the inherited descriptor (the value of --launcher-fd).
func NewReceiver(descriptor int) (*Receiver, error) {
	unix.CloseOnExec(descriptor)
	file := os.NewFile(uintptr(descriptor), "supply")
	if file == nil {
		return nil, fmt.Errorf("launch: %d is not a descriptor", descriptor)
	}
	defer file.Close() // net.FileConn works on a copy

	connection, err := net.FileConn(file)
	if err != nil {
		return nil, fmt.Errorf("launch: descriptor %d: %w", descriptor, err)
	}

	socket, ok := connection.(*net.UnixConn)
	if !ok {
		connection.Close()
		return nil, fmt.Errorf("launch: descriptor %d is not a unix socket", descriptor)
	}

	return &Receiver{connection: socket}, nil
}

// Next waits for the next connection. It returns io.EOF if the launcher has died. After ErrMalformed, the caller may
// keep reading.
func (r *Receiver) Next() (name string, connection *net.UnixConn, err error) {
	for {
		name, connection, notice, err := r.next()
		if notice == nil {
			return name, connection, err
		}
		if r.Notices != nil {
			r.Notices(*notice)
		}
	}
}

func (r *Receiver) next() (name string, connection *net.UnixConn, notice *Notice, err error) {
	var text [noticeMax + 1]byte
	control := make([]byte, unix.CmsgSpace(descriptorsMax*4))
	n, controlSize, flags, _, err := r.connection.ReadMsgUnix(text[:], control)
	if n == 0 && err == nil {
		err = io.EOF // end of file and an empty datagram look alike; the launcher sends no empty one
	}
	if err != nil {
		return "", nil, nil, err
	}

	descriptors, _ := unixsock.Descriptors(control[:controlSize]) // received close-on-exec
	if parsed, ok := parseNotice(text[:n]); ok && len(descriptors) == 0 && flags&(unix.MSG_CTRUNC|unix.MSG_TRUNC) == 0 {
		return "", nil, &parsed, nil
	}
	if len(descriptors) != 1 || flags&(unix.MSG_CTRUNC|unix.MSG_TRUNC) != 0 || !validName(text[:n]) {
		unixsock.Close(descriptors)
		return "", nil, nil, ErrMalformed
	}

	file := os.NewFile(uintptr(descriptors[0]), "connection")
	defer file.Close()

	stream, err := net.FileConn(file)
	if err != nil {
		return "", nil, nil, fmt.Errorf("%w: %w", ErrMalformed, err)
	}

	socket, ok := stream.(*net.UnixConn)
	if !ok {
		stream.Close()
		return "", nil, nil, ErrMalformed
	}

	return string(text[:n]), socket, nil, nil
}

// Close closes the socket and unblocks Next.
func (r *Receiver) Close() error { return r.connection.Close() }

func validName(name []byte) bool {
	if len(name) == 0 || len(name) > NameMax {
		return false
	}

	for _, c := range name {
		letter := 'a' <= c && c <= 'z'
		digit := '0' <= c && c <= '9'
		if !letter && !digit {
			return false
		}
	}

	return true
}
