package volume

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/filereplica"
)

// PeerTimeout is how long a peer may take to send the next bytes of a reply.
const PeerTimeout = 30 * time.Second

// Dialer opens a stream to the volumed of a cell or, with an api.Transfer, to its backup unit. It returns nil if it cannot.
type Dialer func(ctx context.Context, cell uint64, transfer string) *os.File

// DialUnit opens the stream of a transfer. It returns nil if it cannot.
func (h *Host) DialUnit(ctx context.Context, t api.Transfer) *os.File {
	return h.dial(ctx, t.Unit, t.String())
}

// WithPeer connects to a peer, and passes it to work.
func (h *Host) WithPeer(ctx context.Context, peer filereplica.Peer, work func(filereplica.Peer) error) error {
	return h.WithSlowPeer(ctx, peer, PeerTimeout, work)
}

// WithSlowPeer is like WithPeer for a peer that may be silent for the given time.
func (h *Host) WithSlowPeer(ctx context.Context, peer filereplica.Peer, timeout time.Duration, work func(filereplica.Peer) error) error {
	unreachable := fmt.Errorf("no connection to volumed on %016x", peer.Cell)
	file := h.dial(ctx, peer.Cell, "")
	if file == nil {
		return unreachable
	}
	defer file.Close()
	defer context.AfterFunc(ctx, func() { file.Close() })()

	peer.Conn = volumepb.NewConn(IdleFile{file, timeout})
	err := work(peer)
	if errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, unix.EPIPE) || errors.Is(err, unix.ECONNRESET) {
		return unreachable
	}
	return err
}

// IdleFile fails a read or write that makes no progress.
type IdleFile struct {
	File    *os.File
	Timeout time.Duration
}

// Read implements io.Reader.
func (f IdleFile) Read(p []byte) (int, error) {
	_ = f.File.SetReadDeadline(time.Now().Add(f.Timeout)) // Read reports a closed file
	return f.File.Read(p)
}

// Write implements io.Writer.
func (f IdleFile) Write(p []byte) (int, error) {
	_ = f.File.SetWriteDeadline(time.Now().Add(f.Timeout)) // Write reports a closed file
	return f.File.Write(p)
}

// Close implements io.Closer.
func (f IdleFile) Close() error { return f.File.Close() }
