package image

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/runnerd/image/registry"
	"colloid.net/runnerd/image/store"
	"colloid.net/runnerd/policy"
)

// Pulled blobs are cached for other cells in their compressed form, because recompressing a layer would change its
// digest. The cache is evicted first when disk space is low.
const (
	keptMax = 4 << 30
	// unpackedEstimate is the disk space needed to unpack a blob, as a multiple of its size.
	unpackedEstimate = 4
	// A peer that sent corrupt data or stalled is skipped for avoidFor, unless no other has a pushed image. At most
	// avoidMax such peers are tracked.
	avoidFor = 10 * time.Minute
	avoidMax = 64
)

// Sharing selects the blobs that are served to other cells.
type Sharing = policy.Sharing

// Peers are the other cells of the cluster. Its methods may be called from any goroutine.
type Peers interface {
	// Blob requests a blob of image from other cells, starting at offset, and returns a socket to read it from. It
	// returns ErrAlone if no cell is known to have the image.
	Blob(ctx context.Context, image, digest [32]byte, offset int64, avoid []uint64) (file *os.File, cell uint64, err error)
}

// ErrAlone means that no cell is known to have an image.
var ErrAlone = errors.New("no host is known to have the blob")

// ErrUnanswered means that live cells have a pushed image, but none of them has supplied the blob.
var ErrUnanswered = errors.New("no host that has the pushed image has supplied it")

// ErrBusy is an ErrUnanswered that may pass, because the cells are occupied with other transfers.
var ErrBusy = fmt.Errorf("%w: they are busy", ErrUnanswered)

// ErrUnknown means that a cell to which the image may have been pushed was not asked, or has not answered.
var ErrUnknown = errors.New("not every host has said whether it has the image")

// ErrUnshared means that a blob is missing or that policy forbids sharing it.
var ErrUnshared = errors.New("this host does not have the blob, or does not share it")

// noPeers implements granter.peer without contacting any cell.
type noPeers struct{}

func (noPeers) peer(context.Context, Digest, int64, int64) (*os.File, registry.Grant) {
	return nil, registry.Grant{Alone: true}
}

func (noPeers) lied(string) {}

// peer requests a blob from other cells.
func (b *imageBlobs) peer(ctx context.Context, digest Digest, _, offset int64) (*os.File, registry.Grant) {
	c := b.client
	b.asked = 0
	if c.options.Peers == nil {
		return nil, registry.Grant{Alone: true}
	}

	hasNoRegistry := strings.HasPrefix(b.job.Reference, "localhost/")
	file, cell, err := c.awaitPeer(ctx, blobQuery{b.image, digest, max(offset, 0), c.avoided()}, hasNoRegistry)
	if err != nil {
		return nil, registry.Grant{
			Alone: errors.Is(err, ErrAlone), Pushed: errors.Is(err, ErrUnanswered), Unknown: errors.Is(err, ErrUnknown),
		}
	}

	b.asked = cell
	grant := registry.Grant{Cell: cellName(cell)}
	b.pull.report(Progress{From: grant.Cell})
	return file, grant
}

// A pull asks busy cells again at busyInterval, for up to busyTimeout.
const (
	busyInterval = time.Second
	busyTimeout  = 10 * time.Minute
)

// blobQuery holds the arguments of Peers.Blob.
type blobQuery struct {
	image, digest Digest
	offset        int64
	avoid         []uint64
}

// awaitPeer is like Peers.Blob, but waits for its turn. After a push, all cells want all images from the one that has
// them, and an instance must not count as failed for being last in line. If only cells can have the image, it also waits
// until all of them have answered.
func (c *Client) awaitPeer(ctx context.Context, q blobQuery, hasNoRegistry bool) (*os.File, uint64, error) {
	deadline := time.Now().Add(busyTimeout)
	for {
		file, cell, err := c.options.Peers.Blob(ctx, q.image, q.digest, q.offset, q.avoid)
		mayFindIt := hasNoRegistry && errors.Is(err, ErrUnknown)
		if (!mayFindIt && !errors.Is(err, ErrBusy)) || time.Now().After(deadline) {
			return file, cell, err
		}
		if mayFindIt {
			q.avoid = nil // a cell that has stalled once may be the only source
		}

		select {
		case <-ctx.Done():
			return nil, 0, ctx.Err()
		case <-time.After(busyInterval):
		}
	}
}

func cellName(cell uint64) string {
	const digits = "0123456789abcdef"
	var text [16]byte
	for i := range text {
		text[i] = digits[cell>>(60-4*i)&0xf]
	}
	return string(text[:])
}

// lied stops using the peer that served the last blob. A false report from the fetcher has no other effect.
func (b *imageBlobs) lied(why string) {
	if b.asked == 0 {
		return
	}

	c := b.client
	slog.Warn("blob refused", "reason", fmt.Sprintf("%.300s", why))
	c.mutex.Lock()
	defer c.mutex.Unlock()

	if len(c.avoid) >= avoidMax {
		clear(c.avoid)
	}

	c.avoid[b.asked] = time.Now().Add(avoidFor)
	b.asked = 0
}

// avoided lists the peers to skip.
func (c *Client) avoided() (list []uint64) {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	now := time.Now()
	for cell, until := range c.avoid {
		if until.Before(now) {
			delete(c.avoid, cell)
			continue
		}
		list = append(list, cell)
	}

	return list
}

// Shared opens a blob for another cell, at an offset, for reading.
func (c *Client) Shared(digest [32]byte, offset int64) (*os.File, error) {
	sharing := c.options.Share()
	if sharing == policy.ShareNone {
		return nil, ErrUnshared
	}

	for _, path := range c.sharedPaths(digest, sharing) {
		file, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW, 0)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, err
		}

		info, err := file.Stat()
		if err == nil {
			validOffset := 0 <= offset && offset <= info.Size()
			if !info.Mode().IsRegular() || !validOffset {
				err = ErrUnshared
			}
		}

		if err == nil {
			_, err = file.Seek(offset, 0)
		}
		if err != nil {
			file.Close()
			return nil, err
		}

		now := time.Now()
		_ = os.Chtimes(path, now, now) // for LRU eviction
		return file, nil
	}

	return nil, ErrUnshared
}

func (c *Client) keptPath(digest Digest, private bool) string {
	return filepath.Join(c.options.Directory, store.KeptName, store.KeptBlobName(digest, private))
}

// keep moves an imported blob into the peer cache. It returns false if policy forbids sharing it. No fetcher may still
// have the file open.
func (c *Client) keep(digest Digest, private bool, sharing Sharing) bool {
	if sharing == policy.ShareNone {
		return false
	}
	if private && sharing != policy.ShareAll {
		return false
	}
	if _, err := os.Lstat(c.keptPath(digest, false)); err == nil {
		return false // already cached as public
	}

	path := c.keptPath(digest, private)
	if err := os.Rename(c.blobPath(digest), path); err != nil {
		return false
	}
	if !private {
		_ = os.Remove(c.keptPath(digest, true))
	}

	now := time.Now()
	_ = os.Chtimes(path, now, now)
	return true
}

func keptLimit(directory string) int64 {
	var stat unix.Statfs_t
	if unix.Statfs(directory, &stat) != nil {
		return keptMax
	}
	return min(keptMax, int64(stat.Blocks)*stat.Bsize/20)
}

// trimKept evicts the least recently used blobs until the cache is within its limit and wanted bytes are free above the
// disk reserve.
func (c *Client) trimKept(wanted uint64) {
	directory := filepath.Join(c.options.Directory, store.KeptName)
	entries, _ := os.ReadDir(directory)
	var infos []os.FileInfo
	total := int64(0)

	for _, entry := range entries {
		if info, err := entry.Info(); err == nil && !strings.HasPrefix(entry.Name(), store.KeptLoaded) {
			infos = append(infos, info)
			total += info.Size()
		}
	}

	slices.SortFunc(infos, func(a, b os.FileInfo) int {
		if order := a.ModTime().Compare(b.ModTime()); order != 0 {
			return order
		}
		return strings.Compare(a.Name(), b.Name())
	})

	for _, info := range infos {
		if total <= c.options.KeptMax && store.CheckSpace(c.options.Directory, c.floor, wanted) == nil {
			return
		}
		if os.Remove(filepath.Join(directory, info.Name())) == nil {
			total -= info.Size()
		}
	}
}
