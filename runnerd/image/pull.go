package image

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/runnerd/image/manifest"
	"colloid.net/runnerd/image/registry"
	"colloid.net/runnerd/image/store"
)

// pull is a download shared by one or more callers.
type pull struct {
	cancel context.CancelFunc
	over   chan struct{}
	err    error // valid once over is closed
	// held lists the blobs that the pull retains while it is queued again; see imageBlobs.end.
	held map[Digest]bool
	// turn is cancelled when the pull is preempted.
	turn context.Context
	// wanted is closed once a start or an operator waits for the pull. Until then it is a prefetch.
	wanted chan struct{}
	// transfer is nil for a job that downloads no blobs.
	transfer *transfer

	mutex        sync.Mutex
	waiters      map[int]func(Progress)
	next         int
	last         Progress
	yield        context.CancelCauseFunc // preempts a running prefetch; otherwise nil
	promoteHooks []func()                // run when wanted is closed
}

func (p *pull) report(progress Progress) {
	p.mutex.Lock()
	defer p.mutex.Unlock()

	p.last = progress
	if p.transfer != nil {
		p.transfer.report(progress)
	}
	for _, f := range p.waiters {
		if f != nil {
			f(progress)
		}
	}
}

// join adds a waiter, unless the pull has been given up.
func (p *pull) join(progress func(Progress)) (id int, ok bool) {
	p.mutex.Lock()
	defer p.mutex.Unlock()

	if p.waiters == nil {
		return 0, false
	}

	p.next++
	p.waiters[p.next] = progress
	if progress != nil && p.last != (Progress{}) {
		progress(p.last)
	}

	return p.next, true
}

// leave removes a waiter and cancels the pull if it was the last.
func (p *pull) leave(id int) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	delete(p.waiters, id)
	if len(p.waiters) == 0 {
		p.waiters = nil
		p.cancel()
	}
}

// share runs work once for all concurrent callers with the same digest. pause, if not nil, runs before the pull queues
// for a slot. ahead marks the caller as prefetching.
func (c *Client) share(ctx context.Context, digest Digest, ahead bool, progress func(Progress),
	pause func(context.Context) error, work func(context.Context, *pull) error,
) error {
	if pause == nil {
		pause = func(context.Context) error { return nil }
	}

	for {
		p, id, err := c.joinPull(digest, ahead, progress, pause, work)
		if err != nil {
			return err
		}
		if p == nil {
			continue // that pull was just cancelled
		}

		select {
		case <-p.over:
			p.leave(id)
			return p.err
		case <-ctx.Done():
			p.leave(id)
			return ctx.Err()
		}
	}
}

func (c *Client) joinPull(digest Digest, ahead bool, progress func(Progress), pause func(context.Context) error,
	work func(context.Context, *pull) error,
) (*pull, int, error) {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	if c.closed {
		return nil, 0, os.ErrClosed
	}

	if p := c.pulls[digest]; p != nil {
		if id, ok := p.join(progress); ok {
			if !ahead {
				c.want(p)
			}
			return p, id, nil
		}

		c.mutex.Unlock()
		<-p.over
		c.mutex.Lock()
		return nil, 0, nil
	}

	ctx, cancel := context.WithCancel(context.Background())
	p := &pull{cancel: cancel, over: make(chan struct{}), waiters: map[int]func(Progress){}, turn: ctx,
		wanted: make(chan struct{}), transfer: c.meter.begin(digest)}
	id, _ := p.join(progress)

	c.pulls[digest] = p
	if !ahead {
		c.want(p)
	}

	go func() {
		defer cancel()

		if !ahead {
			_ = pause(ctx) // fails only if ctx is done
		}
		p.err = c.WithSpace(ctx, func() error { return c.turns(ctx, p, work) })
		if p.err != nil {
			_ = os.Remove(c.unfinishedPath(digest)) // a preempted module's partial download
		}

		c.mutex.Lock()
		for blob := range p.held { // cancelled between turns
			c.letGo(blob)
		}

		delete(c.pulls, digest)
		p.transfer.noteResult(p.err != nil && ctx.Err() == nil)
		p.transfer.end()
		c.unwant(p)
		c.mutex.Unlock()
		close(p.over)
	}()

	return p, id, nil
}

// pullImage brings an image from its registry into the store.
func (c *Client) pullImage(ctx context.Context, reference string, digest Digest, p *pull) error {
	if os.Geteuid() != 0 {
		return &Refusal{ErrNoRoot.Error()}
	}

	full, _, _, err := registry.Normalize(reference)
	if err != nil {
		return &Refusal{fmt.Sprintf("invalid image reference %.200q: %v", reference, err)}
	}

	job := &registry.Job{Kind: registry.JobImage, Reference: full, Digest: digest, Architecture: architecture,
		Peers: c.options.Peers != nil}
	b := &imageBlobs{client: c, image: digest, job: job, pull: p, used: p.held}
	p.held = nil
	defer func() { b.end(err) }()

	last, err := c.fetch(job, b, p)
	if err != nil {
		return err
	}
	b.passOn() // a copy must not wait for the unpacking

	if len(last.Sources) > 0 {
		slog.Info("image pulled", "image", full, "digest", digest,
			"sources", fmt.Sprintf("%.500s", strings.Join(last.Sources, ", ")))
	}
	err = c.importImage(ctx, full, digest, p)
	if err != nil {
		err = fmt.Errorf("image %s: %w", full, err)
	}

	return err
}

// importImage imports downloaded blobs into the store.
func (c *Client) importImage(ctx context.Context, full string, digest Digest, p *pull) error {
	q := store.Request{Operation: store.OperationImport, Reference: full, Digest: digest, Architecture: architecture,
		Prefetch: !p.isWanted()}
	if q.Prefetch {
		defer p.managePriority(c.raiseStore)()
	}

	reply, err := c.request(ctx, q, nil, func(r store.Reply) {
		p.report(Progress{Layer: r.Layer, Layers: r.Layers, Bytes: r.Bytes, Unpacking: true})
	})
	if err != nil && reply.Preempted {
		return errYield
	}

	return err
}

// blobUse is a file in blobs/ that pulls use.
type blobUse struct {
	users int
	turn  chan struct{} // lock held while a fetcher has the file, or while Copies obtains the blob
	// private is set if any part may have been downloaded with credentials.
	private, opened bool
}

// imageBlobs is the granter for an image pull.
type imageBlobs struct {
	client   *Client
	image    Digest
	job      *registry.Job
	asked    uint64 // peer that served the last blob
	pull     *pull
	used     map[Digest]bool
	current  *blobUse // the blob whose lock this pull holds
	reserved uint64
}

var errBlobSize = errors.New("the image fetcher requested a blob with an invalid size")

func (b *imageBlobs) blob(ctx context.Context, digest Digest, size int64) (*os.File, int64, error) {
	if size < 0 || size > manifest.LayerSizeMax {
		return nil, 0, errBlobSize
	}

	use, err := b.lock(ctx, digest)
	if err != nil {
		return nil, 0, err
	}

	path := b.client.blobPath(digest)
	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, 0, err
	}

	info, err := file.Stat()
	if err == nil && info.Size() > size {
		err = file.Truncate(0)
	}
	if err != nil {
		file.Close()
		return nil, 0, err
	}

	offset := info.Size()
	b.client.mutex.Lock()

	// Data left by an earlier run has an unknown origin, so treat it as private.
	leftOver := offset > 0 && !use.opened
	use.private = use.private || b.job.Credentials != nil || leftOver
	use.opened = true
	b.client.mutex.Unlock()
	if offset > size {
		offset = 0
	}
	if offset < size && b.client.fillFromCopy(file, digest, size) {
		offset = size
	}

	return file, offset, nil
}

// fillFromCopy writes a blob from this host's copies of pushed images to a file, and reports whether it could. The fetcher
// verifies the data, as it does after resuming a download.
func (c *Client) fillFromCopy(file *os.File, digest Digest, size int64) bool {
	info, err := os.Lstat(c.pushedPath(digest))
	if err != nil || info.Size() != size {
		return false
	}
	return c.copyBlob(io.NewOffsetWriter(file, 0), c.pushedPath(digest)) == nil
}

// lock releases the previous blob, and waits until no other pull or copy downloads this one.
func (b *imageBlobs) lock(ctx context.Context, digest Digest) (*blobUse, error) {
	b.passOn()
	use := b.use(digest)
	select {
	case <-use.turn:
		b.current = use
		return use, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// use adds a reference to a blob, so that other pulls do not remove it.
func (b *imageBlobs) use(digest Digest) *blobUse {
	c := b.client
	c.mutex.Lock()
	defer c.mutex.Unlock()

	use := c.blobs[digest]
	if use == nil {
		use = &blobUse{turn: make(chan struct{}, 1)}
		use.turn <- struct{}{}
		c.blobs[digest] = use
	}

	if b.used == nil {
		b.used = map[Digest]bool{}
	}
	if !b.used[digest] {
		b.used[digest] = true
		use.users++
	}

	return use
}

func (b *imageBlobs) passOn() {
	if b.current != nil {
		b.current.turn <- struct{}{}
		b.current = nil
	}
}

// layers asks the store which layers are missing and reserves space for them.
func (b *imageBlobs) layers(ctx context.Context, layers []registry.Layer) ([]bool, error) {
	diffs := make([]Digest, len(layers))
	for i, l := range layers {
		diffs[i] = l.Diff
	}

	reply, err := b.client.request(ctx, store.Request{Operation: store.OperationMissing, Diffs: diffs}, nil, nil)
	if err != nil {
		return nil, err
	}
	if len(reply.Missing) != len(layers) {
		return nil, fmt.Errorf("the image store returned the status of %d layers, expected %d", len(reply.Missing), len(layers))
	}

	wanted := uint64(0)
	for i, l := range layers {
		if l.Size < 0 || l.Size > manifest.LayerSizeMax {
			return nil, errBlobSize
		}
		if reply.Missing[i] {
			wanted += uint64(l.Size)
		}
	}

	return reply.Missing, b.reserve(wanted)
}

// reserve reserves disk space, so that concurrent pulls cannot overcommit it.
func (b *imageBlobs) reserve(wanted uint64) error {
	c := b.client
	c.mutex.Lock()
	defer c.mutex.Unlock()

	c.trimKept(c.reserved + unpackedEstimate*wanted) // evict the peer cache first
	if err := store.CheckSpace(c.options.Directory, c.floor, c.reserved+wanted); err != nil {
		return shortageError{err, c.floor + c.reserved + wanted}
	}

	c.reserved += wanted
	b.reserved += wanted
	return nil
}

func (b *imageBlobs) progress(p Progress) { b.pull.report(p) }

// end releases the pull's blobs and reservation. An interrupted pull leaves its files for the next attempt. A preempted
// one keeps holding them, so that their origin stays known.
func (b *imageBlobs) end(err error) {
	b.passOn()
	c := b.client
	sharing := c.options.Share() // call without the lock, which the callback may need
	c.mutex.Lock()
	defer c.mutex.Unlock()

	c.reserved -= b.reserved
	if preempted(err) {
		b.pull.held = b.used
		return
	}

	var refused *Refusal
	for digest := range b.used {
		use, last := c.letGo(digest)
		if !last {
			continue
		}
		if err == nil && c.keep(digest, use.private, sharing) {
			continue
		}
		if err == nil || errors.As(err, &refused) {
			_ = os.Remove(c.blobPath(digest))
		}
	}

	c.trimKept(0)
}

// letGo drops a reference to a blob and reports whether it was the last. The caller holds the lock.
func (c *Client) letGo(digest Digest) (use *blobUse, last bool) {
	use = c.blobs[digest]
	use.users--
	if use.users > 0 {
		return use, false
	}
	delete(c.blobs, digest)
	return use, true
}

func (c *Client) blobPath(digest Digest) string {
	return filepath.Join(c.options.Directory, "blobs", store.BlobName(digest))
}

// RemoveOldBlobs removes abandoned partial downloads.
func (c *Client) RemoveOldBlobs() {
	directory := filepath.Join(c.options.Directory, "blobs")
	entries, _ := os.ReadDir(directory)
	for _, entry := range entries {
		if info, err := entry.Info(); err == nil && time.Since(info.ModTime()) > blobAgeMax {
			_ = os.Remove(filepath.Join(directory, entry.Name()))
		}
	}
}
