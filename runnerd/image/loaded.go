package image

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"colloid.net/runnerd/image/manifest"
	"colloid.net/runnerd/image/store"
	"colloid.net/runnerd/policy"
)

const (
	executableMagic   = "\x7fELF"
	executableSizeMax = 1 << 30
	// loadedMode marks a stored module or executable as loaded by an operator, and therefore shared with other cells.
	loadedMode = 0o555

	loadedTries      = 3
	peerChunk        = 1 << 20
	peerChunkTimeout = 30 * time.Second
)

// Loaded opens a module or executable that was loaded on this cell, or fetches it from the cell where it was loaded.
func (c *Client) Loaded(ctx context.Context, digest [32]byte) (*os.File, error) {
	if file, err := c.openModule(digest); !errors.Is(err, fs.ErrNotExist) {
		return file, err
	}

	err := c.share(ctx, digest, false, nil, nil, func(_ context.Context, p *pull) error {
		return c.fetchLoaded(p.turn, digest)
	})
	if err != nil {
		return nil, err
	}

	return c.openModule(digest)
}

// fetchLoaded needs no sandboxed fetcher, because it only hashes the bytes that it receives.
func (c *Client) fetchLoaded(ctx context.Context, digest Digest) error {
	failure, avoid := ErrAlone, c.avoided()
	for try := 0; try < loadedTries && c.options.Peers != nil; try++ {
		socket, cell, err := c.awaitPeer(ctx, blobQuery{digest, digest, 0, avoid[max(0, len(avoid)-avoidMax):]}, true)
		if err != nil {
			break
		}
		failure = c.receiveLoaded(ctx, socket, digest)
		if failure == nil {
			break
		}
		avoid = append(avoid, cell)
	}

	return failure
}

func (c *Client) receiveLoaded(ctx context.Context, socket *os.File, digest Digest) error {
	stage, err := os.CreateTemp(filepath.Join(c.options.Directory, modulesName), "new-")
	if err != nil {
		socket.Close()
		return err
	}
	defer os.Remove(stage.Name())
	defer stage.Close()

	counter := c.meter.begin(digest)
	defer counter.end()
	if err := c.receive(ctx, socket, io.MultiWriter(stage, counter), executableSizeMax); err != nil {
		return err
	}

	_, err = c.keepLoaded(stage, digest)
	return err
}

// receive copies at most limit bytes from another cell to a file, and closes the socket.
func (c *Client) receive(ctx context.Context, socket *os.File, to io.Writer, limit int64) error {
	conn, err := net.FileConn(socket)
	socket.Close()
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	for ; limit > 0 && err == nil; limit -= peerChunk {
		_ = conn.SetReadDeadline(time.Now().Add(peerChunkTimeout))
		err = store.CheckSpace(c.options.Directory, c.floor, peerChunk)
		if err == nil {
			_, err = io.CopyN(to, conn, min(limit, peerChunk))
		}
	}

	if err == io.EOF {
		return nil
	}
	return err
}

func (c *Client) keepLoaded(file *os.File, wanted Digest) (Digest, error) {
	digest, err := c.keepModule(file, wanted)
	if err == nil {
		err = os.Chmod(c.modulePath(digest), loadedMode)
	}
	return digest, err
}

// kindOf returns "wasm", "executable" or "" according to the first bytes of file.
func kindOf(file *os.File) string {
	var magic [4]byte
	_, _ = file.ReadAt(magic[:], 0)
	return map[string]string{moduleMagic: "wasm", executableMagic: "executable"}[string(magic[:])]
}

// sharedPaths lists the files that may be sent to another cell as the blob with this digest.
func (c *Client) sharedPaths(digest Digest, sharing Sharing) []string {
	paths := []string{c.pushedPath(digest), c.keptPath(digest, false)}
	if loaded := c.loadedPath(digest); loaded != "" {
		paths = append(paths, loaded)
	}
	if sharing == policy.ShareAll {
		paths = append(paths, c.keptPath(digest, true))
	}

	return paths
}

// HasLoadedBlob reports whether a blob or module with a digest of the form sha256:HEX was loaded on this host.
func (c *Client) HasLoadedBlob(text string) bool {
	digest, err := manifest.ParseHex(strings.TrimPrefix(text, "sha256:"))
	return err == nil && c.loadedPath(digest) != ""
}
