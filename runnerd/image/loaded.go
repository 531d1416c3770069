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
		socket, cell, err := c.options.Peers.Blob(ctx, digest, digest, 0, avoid[max(0, len(avoid)-avoidMax):])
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
	conn, err := net.FileConn(socket)
	socket.Close()
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	stage, err := os.CreateTemp(filepath.Join(c.options.Directory, modulesName), "new-")
	if err != nil {
		return err
	}
	defer os.Remove(stage.Name())
	defer stage.Close()

	for size := 0; size <= executableSizeMax && err == nil; size += peerChunk {
		_ = conn.SetReadDeadline(time.Now().Add(peerChunkTimeout))
		err = store.CheckSpace(c.options.Directory, c.floor, peerChunk)
		if err == nil {
			_, err = io.CopyN(stage, conn, peerChunk)
		}
	}

	if err == nil || err == io.EOF {
		_, err = c.keepLoaded(stage, digest)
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
	paths := []string{
		c.keptPath(digest, false), filepath.Join(c.options.Directory, store.KeptName, store.KeptLoaded+digest.Hex()),
	}
	if sharing == policy.ShareAll {
		paths = append(paths, c.keptPath(digest, true))
	}
	if info, err := os.Lstat(c.modulePath(digest)); err == nil && info.Mode() == loadedMode {
		paths = append(paths, c.modulePath(digest))
	}

	return paths
}

// HasLoadedBlob reports whether a loaded image has the blob with a digest of the form sha256:HEX.
func (c *Client) HasLoadedBlob(text string) bool {
	digest, err := manifest.ParseHex(strings.TrimPrefix(text, "sha256:"))
	if err != nil {
		return false
	}
	_, err = os.Lstat(filepath.Join(c.options.Directory, store.KeptName, store.KeptLoaded+digest.Hex()))
	return err == nil
}
