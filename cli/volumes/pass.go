package volumes

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/filetree"
	"colloid.net/cli/output"
	"colloid.net/ipc/passes"
	"colloid.net/ipc/volumepb"
)

// A pass makes a hidden tree on a volume's owner equal to a directory, and sends only the differences; see package passes. An early pass
// runs while the directory is in use. The last pass needs a directory that stands still, and creates the volume. The next pass
// continues one that was interrupted.

const (
	// settleTime is how long an entry must have been unchanged to get a Version.
	settleTime = time.Minute
	// indexWindow is how many pieces of the index may be on their way.
	indexWindow = 4
	// keepAliveInterval keeps the owner waiting while a pass syncs, or reads files that have not changed.
	keepAliveInterval = 10 * time.Second
)

// pass is one exchange of OPERATION_PASS.
type pass struct {
	walked string // the walkHash of a last pass that has ended

	ctx     context.Context
	volume  string
	isEarly bool
	settled time.Time // see filetree.Data.Versions

	pieces  chan *volumepb.Reply // of the index
	index   *passes.Reader
	changes *passes.Writer
	block   []byte

	covered, sent byteCounter // of content
}

func newPass(ctx context.Context, volume string, isEarly bool) *pass {
	return &pass{
		ctx: ctx, volume: volume, isEarly: isEarly, settled: time.Now().Add(-settleTime),
		pieces: make(chan *volumepb.Reply, indexWindow), block: make([]byte, passes.BlockSize),
	}
}

// receive takes an intermediate reply of the owner. It never waits, and a compromised host cannot fill this machine's memory.
func (p *pass) receive(r *volumepb.Reply) error {
	if len(r.Index) == 0 && !r.IndexDone {
		return nil
	}

	select {
	case p.pieces <- r:
		return nil
	default:
		return errors.New("the host has sent more of its index than it was asked for")
	}
}

// send writes the changes. merge puts all entries of the source, and returns its fingerprint.
func (p *pass) send(conn *volumepb.Conn, merge func() ([]byte, error)) error {
	stream := keepAlive(p.ctx, conn)
	defer stream.stop()

	p.changes = passes.NewWriter(stream)
	defer p.changes.Flush() //nolint:errcheck // after an error, the owner keeps the changes that still arrive

	if err := p.askForPieces(indexWindow); err != nil {
		return err
	}

	p.index = passes.NewReader(&indexStream{pass: p})
	p.index.Next()
	fingerprint, err := merge()
	if err != nil {
		return err
	}

	if err := p.deleteBefore(nil); err != nil {
		return err
	}
	if err := p.changes.Write(passes.Record{Kind: passes.End, Data: fingerprint}); err != nil {
		return err
	}
	return p.changes.Flush()
}

func (p *pass) askForPieces(count int) error {
	for range count {
		if err := p.changes.Write(passes.Record{Kind: passes.More}); err != nil {
			return err
		}
	}
	return p.changes.Flush()
}

// indexStream joins the pieces of the index, and asks for another one whenever it takes one.
type indexStream struct {
	*pass
	rest   []byte
	isDone bool
}

func (s *indexStream) Read(to []byte) (int, error) {
	for len(s.rest) == 0 {
		if s.isDone {
			return 0, io.EOF
		}

		select {
		case piece := <-s.pieces:
			s.rest, s.isDone = piece.Index, piece.IndexDone
		case <-s.ctx.Done():
			return 0, s.ctx.Err()
		}
		if err := s.askForPieces(1); err != nil {
			return 0, err
		}
	}

	n := copy(to, s.rest)
	s.rest = s.rest[n:]
	return n, nil
}

// liveStream writes to a connection, and sends an empty message every keepAliveInterval.
type liveStream struct {
	mutex   sync.Mutex
	conn    *volumepb.Conn
	cancel  func()
	ticking sync.WaitGroup
}

func keepAlive(ctx context.Context, conn *volumepb.Conn) *liveStream {
	s := &liveStream{conn: conn}
	ctx, s.cancel = context.WithCancel(ctx)
	s.ticking.Go(func() {
		_ = client.Poll(ctx, keepAliveInterval, func() (bool, error) { // the next write reports a broken stream
			s.mutex.Lock()
			defer s.mutex.Unlock()

			return false, conn.Send(&volumepb.Reply{})
		})
	})
	return s
}

func (s *liveStream) Write(p []byte) (int, error) {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	return s.conn.Write(p)
}

func (s *liveStream) stop() {
	s.cancel()
	s.ticking.Wait()
}

// sendPass makes a pass with the volume's owner. total is the bytes of content, or 0 if they are unknown. For merge, see pass.send.
func (c *Client) sendPass(p *pass, label string, total uint64, merge func() ([]byte, error)) (*volumepb.Reply, error) {
	progress := c.app.NewProgress(label, 0)
	defer progress.Clear()

	var cancel func()
	p.ctx, cancel = context.WithCancel(p.ctx)
	defer cancel()

	request := &volumepb.Request{Operation: volumepb.Operation_OPERATION_PASS, Volume: p.volume, Early: p.isEarly}
	send := func(conn *volumepb.Conn) error { return p.send(conn, merge) }
	return c.exchange(request, send, func(r *volumepb.Reply) error {
		if stored := r.Cached[p.volume]; stored > 0 && !p.isEarly {
			c.app.TalkOnce("volume %s already has %s from an earlier copy", p.volume, volumeSize(stored))
		}

		progress.Show(p.covered.Load(), total)
		return p.receive(r)
	})
}

// copyData makes one pass over a directory. After the last pass, it waits until the volume is replicated.
func (c *Client) copyData(f *Fill, data *filetree.Data, total uint64) error {
	p := newPass(c.ctx, f.Volume, c.isEarly)
	reply, err := c.sendPass(p, "filling "+f.Volume, total, func() ([]byte, error) { return p.sendTree(data) })
	if err != nil {
		return err
	}

	f.walked = p.walked
	if c.isEarly {
		if sent := p.sent.Load(); sent > 0 {
			c.app.Talk("copied %s of %s to volume %s in advance", volumeSize(sent), f.Directory, f.Volume)
		}
		return nil
	}

	for _, note := range reply.Notes {
		if note.Incomplete {
			c.app.Talk("warning: volume %s: %s", f.Volume, output.Printable(note.Text))
		}
	}
	if !c.isSynchronous() {
		_, err = c.awaitCommit(reply)
	}
	return err
}

// CopyEarly makes one early pass for each pending volume, so that FillRemaining has little left to send. It creates no volume. The
// workloads of a synchronous group are stopped meanwhile.
func (f *Filler) CopyEarly(ctx context.Context, s *client.Session) error {
	for _, fill := range f.Pending {
		if fill.IsMissing() || !fill.IsUsed {
			continue
		}

		c := &Client{ctx: ctx, app: f.App, session: s, timeout: f.Timeout, isEarly: true}
		if err := c.awaitGroup(fill.Group); err != nil {
			return err
		}
		if err := c.fill(fill); err != nil {
			return fmt.Errorf("copy %s to volume %s: %w", fill.Directory, fill.Volume, err)
		}
	}
	return nil
}

// awaitGroup selects a group once its owner answers.
func (c *Client) awaitGroup(group string) error {
	began := time.Now()
	var obstacle error
	err := c.session.Await(c.ctx, func() (_ bool, err error) {
		c.status, err = c.session.Status()
		if err != nil {
			return false, err
		}

		_, obstacle = c.listVolumes(group)
		if obstacle != nil && c.timeout > 0 && time.Since(began) > c.timeout {
			return false, client.ErrTimeout
		}
		return obstacle == nil, nil
	})
	if errors.Is(err, client.ErrTimeout) {
		return fmt.Errorf("volume %s cannot be filled yet: %w", group, obstacle)
	}
	return err
}
