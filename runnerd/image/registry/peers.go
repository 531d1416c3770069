package registry

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"colloid.net/runnerd/image/manifest"
)

const (
	// peersMax is how many cells may fail to serve a blob before the registry is used.
	peersMax = 3
	// peerRate is the minimum acceptable rate from a peer, in bytes per second.
	peerRate = 256 << 10
)

// peers tracks a job's downloads from other cells.
type peers struct {
	alone   bool   // no cell has the image
	unknown bool   // see Grant.Unknown
	current string // the peer being read from; "" for the registry
	// failure is why the cells that have the image did not supply the latest blob, or nil.
	failure error

	names []string
	bytes map[string]int64
	blobs map[string]int
}

// noteUnavailable records that no cell has answered a request for a blob.
func (p *peers) noteUnavailable(answer Grant) {
	p.unknown = answer.Unknown
	if p.failure == nil && answer.Pushed {
		p.failure = errors.New("none of the hosts that have it answers")
	}
}

// count records where a blob came from.
func (p *peers) count(from string, bytes int64) {
	if p.bytes == nil {
		p.bytes, p.blobs = map[string]int64{}, map[string]int{}
	}
	if p.blobs[from] == 0 {
		p.names = append(p.names, from)
	}
	p.blobs[from]++
	p.bytes[from] += bytes
}

// sources describes the origins of the blobs, truncated to fit in a message.
func (p *peers) sources() (list []string) {
	for _, name := range p.names[:min(len(p.names), 16)] {
		list = append(list, fmt.Sprintf("%d blobs (%d bytes) from %s", p.blobs[name], p.bytes[name], name))
	}
	return list
}

// documentOfPeers fetches a document from another cell.
func (f *fetcher) documentOfPeers(ctx context.Context, digest manifest.Digest) ([]byte, bool) {
	if digest == (manifest.Digest{}) {
		return nil, false
	}
	d := &memory{digest: digest}
	if done, err := f.fromPeers(ctx, d); err != nil || !done {
		return nil, false
	}
	return d.text, true
}

// blobOfPeers downloads the rest of a blob from other cells. Incomplete data is kept for the registry to resume;
// corrupt data is discarded.
func (f *fetcher) blobOfPeers(ctx context.Context, b *blob) (done bool, err error) {
	// An earlier attempt may have fetched it all, or the pull of another image with the same layer. There may be no registry to ask.
	if b.written == b.size {
		if b.right() {
			return true, nil
		}
		if err := b.rewind(0); err != nil {
			return false, err
		}
	}

	return f.fromPeers(ctx, b)
}

// target is the destination of a peer download.
type target interface {
	io.Writer
	rewind(offset int64) error
	right() bool
	name() manifest.Digest
	// bounds returns the current and maximum size, and whether the maximum is the exact size.
	bounds() (written, most int64, exact bool)
}

func (b *blob) name() manifest.Digest                     { return b.digest }
func (b *blob) bounds() (written, most int64, exact bool) { return b.written, b.size, b.exact }

// memory buffers a small document of unknown size.
type memory struct {
	digest manifest.Digest
	text   []byte
}

func (d *memory) name() manifest.Digest { return d.digest }
func (d *memory) rewind(n int64) error  { d.text = d.text[:n]; return nil }
func (d *memory) right() bool           { return sha256.Sum256(d.text) == d.digest }
func (d *memory) bounds() (written, most int64, exact bool) {
	return int64(len(d.text)), manifest.DocumentMax, false
}

// Write appends p, up to the document size limit.
func (d *memory) Write(p []byte) (int, error) {
	if len(d.text)+len(p) > manifest.DocumentMax {
		return 0, refuse("received more than the %d bytes allowed for a document", manifest.DocumentMax)
	}
	d.text = append(d.text, p...)
	return len(p), nil
}

// fromPeers tries cells in turn. done means that t is complete and verified. Peer failures are not errors; only local
// failures and cancellation are.
func (f *fetcher) fromPeers(ctx context.Context, t target) (done bool, err error) {
	defer func() { f.peers.current = "" }()
	f.peers.failure = nil

	hasPeers := func() bool { return f.job.Peers && !f.peers.alone }
	for failed := 0; hasPeers() && failed < peersMax && ctx.Err() == nil; {
		before, most, exact := t.bounds()
		file, from, err := f.peer.Peer(t.name(), most, before)
		if err != nil {
			return false, err
		}
		if file == nil {
			f.peers.alone = from.Alone
			f.peers.noteUnavailable(from)
			return false, nil
		}

		f.peers.current = from.Cell
		cause := f.receive(ctx, t, file)
		file.Close()
		written, _, _ := t.bounds()

		short := exact && written < most
		switch {
		case cause == nil && t.right():
			f.peers.count(f.peers.current, written-before)
			f.peers.failure = nil
			return true, nil
		case cause == nil && short: // the partial data may be valid
			cause = fmt.Errorf("transfer ended after %d of %d bytes", written, most)
		case cause == nil && before > 0: // an earlier source may have corrupted the beginning
			if err := t.rewind(0); err != nil {
				return false, err
			}
			failed++
			continue
		case cause == nil, errors.As(cause, new(refusal)), !exact:
			if cause == nil {
				cause = errors.New("digest mismatch; the data was discarded")
			}
			if err := t.rewind(0); err != nil {
				return false, err
			}
		}

		if ctx.Err() != nil {
			return false, ctx.Err()
		}

		f.peers.failure = fmt.Errorf("%s of %s: %v", f.peers.current, t.name(), cause)
		f.peer.Lied(f.peers.failure.Error())
		failed++
	}

	return false, nil
}

// receive reads from a peer until EOF, or until it stalls, is too slow or sends too much.
func (f *fetcher) receive(ctx context.Context, t target, file *os.File) error {
	conn, err := net.FileConn(file)
	if err != nil {
		return fmt.Errorf("the descriptor from runnerd is not a socket: %w", err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	start, received := time.Now(), 0
	buffer := make([]byte, 256<<10)
	for {
		end := start.Add(f.job.Timing.PeerWhole + time.Duration(received/peerRate)*time.Second)
		stall := time.Now().Add(f.job.Timing.PeerStall)
		if stall.After(end) {
			stall = end
		}

		_ = conn.SetReadDeadline(stall)
		n, err := conn.Read(buffer)
		received += n
		if n > 0 {
			if _, err := t.Write(buffer[:n]); err != nil {
				return err
			}
			if written, _, exact := t.bounds(); exact {
				f.progress(written)
			}
		}

		switch {
		case err == io.EOF:
			return nil
		case errors.Is(err, os.ErrDeadlineExceeded) && !time.Now().Before(end):
			return fmt.Errorf("is slower than %d KiB/s", peerRate>>10)
		case errors.Is(err, os.ErrDeadlineExceeded):
			return fmt.Errorf("sent nothing for %v", f.job.Timing.PeerStall)
		case err != nil:
			return err
		}
	}
}
