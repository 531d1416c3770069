package image

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// inspectionRoot names the root file system through which HashFiles reads. A crash can thus leave only one behind.
const inspectionRoot = "inspection"

// inspecting has an element while inspectionRoot is in use.
var inspecting = make(chan struct{}, 1)

// HashFiles returns a hash of the files below each of some directories of a stored image. It leaves out a directory that is
// missing, or has no regular file. Times and owners do not count, because every build changes those.
func (c *Client) HashFiles(ctx context.Context, digest Digest, directories []string) (_ map[string]string, err error) {
	select {
	case inspecting <- struct{}{}:
		defer func() { <-inspecting }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	if err := c.Unmount(ctx, inspectionRoot); err != nil {
		return nil, err
	}
	rootfs, err := c.Mount(ctx, inspectionRoot, digest, IDRange{}, 0)
	defer func() { err = errors.Join(err, c.Unmount(context.WithoutCancel(ctx), inspectionRoot)) }()
	if err != nil {
		return nil, err
	}

	hashes := map[string]string{}
	for _, directory := range directories {
		hash, err := hashDirectory(ctx, rootfs, directory)
		if err != nil {
			return nil, fmt.Errorf("read %.200q in the image: %w", directory, err)
		}
		if hash != "" {
			hashes[directory] = hash
		}
	}
	return hashes, nil
}

// hashDirectory returns "" if a directory of an image has no regular file.
func hashDirectory(ctx context.Context, rootfs, path string) (string, error) {
	root, err := OpenDirectory(rootfs, path)
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR) {
		return "", nil
	} else if err != nil {
		return "", err
	}
	defer root.Close()

	hash, hasFiles := sha256.New(), false
	err = fs.WalkDir(root.FS(), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || ctx.Err() != nil {
			return errors.Join(err, ctx.Err())
		}

		switch entry.Type() {
		case fs.ModeSymlink:
			target, err := root.Readlink(name)
			fmt.Fprintf(hash, "link %q %q\n", name, target)
			return err
		case 0:
			hasFiles = true
			return hashFile(hash, root, name)
		}
		return nil
	})
	if err != nil || !hasFiles {
		return "", err
	}
	return hex.EncodeToString(hash.Sum(nil)), nil
}

func hashFile(hash io.Writer, root *os.Root, name string) error {
	file, err := root.Open(name)
	if err != nil {
		return err
	}
	defer file.Close()

	info, err := file.Stat()
	if err != nil {
		return err
	}

	fmt.Fprintf(hash, "file %q %v %d\n", name, info.Mode(), info.Size())
	_, err = io.Copy(hash, file)
	return err
}

// OpenDirectory opens a directory of a mounted image, resolving symbolic links as the container would.
func OpenDirectory(rootfs, path string) (*os.Root, error) {
	root, err := os.Open(rootfs)
	if err != nil {
		return nil, err
	}
	defer root.Close()

	how := unix.OpenHow{Flags: unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC,
		Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_MAGICLINKS}
	fd, err := unix.Openat2(int(root.Fd()), path, &how)
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)

	return os.OpenRoot(fmt.Sprint("/proc/self/fd/", fd))
}
