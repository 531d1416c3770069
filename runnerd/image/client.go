package image

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"colloid.net/internal/safepath"
	"colloid.net/runnerd/image/manifest"
	"colloid.net/runnerd/image/registry"
	"colloid.net/runnerd/image/store"
	"colloid.net/runnerd/policy"
)

// Limits and delays.
const (
	pullsAtOnce   = 2
	queuedText    = "waiting for two other pulls"
	jitterMax     = 2 * time.Second
	idleDefault   = time.Minute
	closeWait     = 5 * time.Second
	ModuleSizeMax = 256 << 20
	blobAgeMax    = 24 * time.Hour // for blobs of abandoned pulls
)

// Types that the store defines.
type (
	// Config is an image's container configuration.
	Config = manifest.Config
	// IDRange maps a container's IDs to host IDs. A zero Count means no mapping.
	IDRange = store.IDRange
	// Image is one image of this host.
	Image = store.Image
	// Digest is a sha256.
	Digest = manifest.Digest
)

// Progress is the state of a pull. Total is 0 until known.
type Progress struct {
	Bytes, Total  int64
	Layer, Layers int
	Unpacking     bool   // the download is complete
	Queued        bool   // waiting for a slot
	Slow          bool   // with Queued: preempted for being slow
	From          string // "cell ..." while downloading from a peer
}

// String formats the progress for an instance's status.
func (p Progress) String() string {
	switch {
	case p.Queued && p.Slow:
		return fmt.Sprintf("%s: preempted for being slower than %d KiB/s", queuedText, slowRate>>10)
	case p.Queued:
		return queuedText
	case p.Unpacking:
		return fmt.Sprintf("unpacking layer %d of %d", p.Layer, p.Layers)
	case p.Total > 0:
		return fmt.Sprintf("pulling %d %%, layer %d of %d%s", p.Bytes*100/p.Total, p.Layer, p.Layers, p.from())
	}

	return "pulling" + p.from()
}

func (p Progress) from() string {
	if p.From == "" {
		return ""
	}
	return ", from " + p.From
}

// Options configures a Client.
type Options struct {
	Directory   string         // holds images, blobs and modules; created if missing
	Credentials string         // file of credentials, see registry.LoadCredentials; "" = none
	Owners      safepath.Users // allowed owners of the credentials and certificate files
	Hosts       func() []Host  // per-registry policy; may be nil
	Command     []string       // how to start this program; nil = /proc/self/exe
	Idle        time.Duration  // idle timeout of `runnerd images`; 0 = a minute
	JitterMax   time.Duration  // maximum delay before a non-interactive pull; 0 = 2 s, negative = none
	Timing      registry.Timing
	Peers       Peers          // other cells of the cluster; nil = there are none
	Share       func() Sharing // which blobs to serve to peers; nil = none
	KeptMax     int64          // bytes of blobs cached for peers; 0 = 4 GiB, or 5 % of a smaller disk
	SlowAfter   time.Duration  // how long a pull may be slow while others wait; 0 = half a minute
}

// Host is the host policy for one registry or server.
type Host = registry.Host

// ErrNoRoot means that runnerd is not root and so cannot run containers.
var ErrNoRoot = errors.New("containers need a runnerd that runs as root to mount their file systems")

// Client manages images for runnerd. It is safe for concurrent use.
type Client struct {
	options  Options
	floor    uint64
	makeRoom atomic.Pointer[func(uint64) bool] // see OnShortage
	meter    meter

	storeMutex sync.Mutex
	process    *process // `runnerd images`, nil while none runs

	mutex     sync.Mutex
	pulls     map[Digest]*pull
	blobs     map[Digest]*blobUse
	reserved  uint64               // bytes that active pulls have yet to write
	avoid     map[uint64]time.Time // misbehaving peers, and when to try them again
	slots     chan struct{}
	queued    int                // pulls that wait for a slot
	awaiting  map[*pull]struct{} // active pulls other than prefetches
	pullsIdle chan struct{}      // closed when awaiting becomes empty; nil while it is
	closed    bool
}

// Open prepares the directory. It starts nothing.
func Open(options Options) (*Client, error) {
	if options.Owners == nil {
		options.Owners = safepath.Own()
	}
	if options.Idle == 0 {
		options.Idle = idleDefault
	}
	if options.JitterMax == 0 {
		options.JitterMax = jitterMax
	}
	if options.SlowAfter == 0 {
		options.SlowAfter = slowAfter
	}

	if options.Command == nil {
		options.Command = []string{"/proc/self/exe"}
	}
	if options.Share == nil {
		options.Share = func() Sharing { return policy.ShareNone }
	}
	if options.KeptMax == 0 {
		options.KeptMax = keptLimit(options.Directory)
	}
	if err := store.Prepare(options.Directory); err != nil {
		return nil, fmt.Errorf("image directory: %w", err)
	}

	for _, name := range []string{modulesName, pushedName} {
		if err := os.MkdirAll(filepath.Join(options.Directory, name), 0o700); err != nil {
			return nil, fmt.Errorf("image directory: %w", err)
		}
	}

	c := &Client{
		options: options, floor: store.Floor(options.Directory), pulls: map[Digest]*pull{},
		blobs: map[Digest]*blobUse{}, slots: make(chan struct{}, pullsAtOnce), avoid: map[uint64]time.Time{},
		awaiting: map[*pull]struct{}{},
	}

	c.RemoveOldBlobs()
	c.removeUnfinishedModules()
	c.trimKept(0)
	return c, nil
}

// Close stops the pulls and the child processes, and waits up to five seconds until they have stopped writing to the
// directory. A store that is still unpacking then finishes on its own, and the next one waits for its lock. Mounts remain.
func (c *Client) Close() {
	var writers []chan struct{}

	c.mutex.Lock()
	c.closed = true
	for _, p := range c.pulls {
		p.cancel()
		writers = append(writers, p.over)
	}
	c.mutex.Unlock()

	c.storeMutex.Lock()
	if c.process != nil {
		c.process.conn.Close()
		writers = append(writers, c.process.exited)
	}
	c.storeMutex.Unlock()

	timeout := time.After(closeWait)
	for _, done := range writers {
		select {
		case <-done:
		case <-timeout:
			return
		}
	}
}

// Ensure pulls an image unless it is already stored, and returns its configuration. Concurrent callers share one pull,
// which is cancelled when the last of them cancels. A *Refusal error is permanent.
func (c *Client) Ensure(ctx context.Context, reference string, digest [32]byte, progress func(Progress)) (Config, error) {
	return c.ensure(ctx, reference, digest, false, progress)
}

func (c *Client) ensure(ctx context.Context, reference string, digest [32]byte, ahead bool, progress func(Progress),
) (Config, error) {
	if digest == ([32]byte{}) {
		return Config{}, &Refusal{fmt.Sprintf("image %s has no digest: apply the workload again, or write %s@sha256:...",
			reference, reference)}
	}
	if _, config, err := c.find(ctx, digest); !errors.Is(err, store.ErrAbsent) {
		return config, err
	}

	err := c.share(ctx, digest, ahead, progress, c.jitter, func(ctx context.Context, p *pull) error {
		return c.pullImage(ctx, reference, digest, p)
	})
	if err != nil {
		return Config{}, err
	}

	_, config, err := c.find(ctx, digest)
	return config, err
}

// Has reports whether an image is stored. It reports false if the store does not answer.
func (c *Client) Has(ctx context.Context, digest [32]byte) bool {
	_, _, err := c.find(ctx, digest)
	return err == nil
}

// jitter spreads out the registry requests that follow a failover.
func (c *Client) jitter(ctx context.Context) error {
	if c.options.JitterMax <= 0 {
		return nil
	}

	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(rand.N(c.options.JitterMax)):
		return nil
	}
}

// Refusal is a permanent error.
type Refusal struct{ Text string }

func (r *Refusal) Error() string { return r.Text }

// findTimeout is how long the store may take to look up an image. A host whose store hangs must let another run the container.
const findTimeout = time.Minute

var errStoreHangs = &Refusal{"the host's image store does not respond: check the host's disk"}

func (c *Client) find(ctx context.Context, digest Digest) (Image, Config, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, findTimeout, errStoreHangs)
	defer cancel()

	reply, err := c.request(ctx, store.Request{Operation: store.OperationFind, Digest: digest}, nil, nil)
	if errors.Is(err, context.DeadlineExceeded) {
		err = context.Cause(ctx)
	}
	if err != nil || reply.Image == nil || reply.Config == nil {
		return Image{}, Config{}, err
	}
	return *reply.Image, *reply.Config, nil
}

// Mount mounts an image with a writable layer and returns the root's path. name identifies the instance and must match
// [a-z0-9-]+. ids maps file ownership, and diskMiB limits the writable layer (0 = unlimited). Mount is idempotent, but
// the writable layer is reset by a reboot.
func (c *Client) Mount(ctx context.Context, name string, digest [32]byte, ids IDRange, diskMiB uint32) (string, error) {
	reply, err := c.request(ctx, store.Request{Operation: store.OperationMount, Name: name, Digest: digest, IDs: ids,
		DiskMiB: diskMiB}, nil, nil)
	return reply.Path, err
}

// MountKept is like Mount, but has the writable layer in an existing directory, where it stays after Unmount.
func (c *Client) MountKept(ctx context.Context, name string, digest [32]byte, ids IDRange, directory string) (string, error) {
	request := store.Request{Operation: store.OperationMount, Name: name, Digest: digest, IDs: ids, Kept: directory}
	reply, err := c.request(ctx, request, nil, nil)
	return reply.Path, err
}

// Unmount removes a root and its writable layer. A missing root is not an error.
func (c *Client) Unmount(ctx context.Context, name string) error {
	_, err := c.request(ctx, store.Request{Operation: store.OperationUnmount, Name: name}, nil, nil)
	return err
}

// List returns the local images and modules. Without root, there are only modules.
func (c *Client) List(ctx context.Context) ([]Image, error) {
	modules, err := c.modules()
	if err != nil || os.Geteuid() != 0 {
		return modules, err
	}
	images, err := c.images(ctx, store.Request{Operation: store.OperationList}, nil, nil)
	return append(images, modules...), err
}

// Remove deletes an image or module. Given names, it removes only those, and deletes the image if none remain.
func (c *Client) Remove(ctx context.Context, digest [32]byte, names ...string) error {
	if err := os.Remove(c.modulePath(digest)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	_, err := c.request(ctx, store.Request{Operation: store.OperationRemove, Digest: digest, Names: names}, nil, nil)
	return err
}

// images collects the images that replies carry, at most store.ImagesMax.
func (c *Client) images(ctx context.Context, q store.Request, file *os.File, progress func(Progress)) ([]Image, error) {
	var list []Image
	_, err := c.request(ctx, q, file, func(r store.Reply) {
		if r.Image != nil && len(list) < store.ImagesMax {
			list = append(list, *r.Image)
		}
		if r.Layers > 0 && progress != nil {
			progress(Progress{Bytes: r.Bytes, Layer: r.Layer, Layers: r.Layers, Unpacking: true})
		}
	})

	return list, err
}

// architecture is the host's OCI architecture name.
const architecture = runtime.GOARCH
