package oci

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/image"
)

const (
	// copyChunk is how many bytes of a file are copied between two reports.
	copyChunk = 1 << 20
	// entryCost is the number of bytes that creating an entry counts for.
	entryCost = 4 << 10
	// flushAfter limits the bytes that wait in memory. A flush reports no progress, so it must be short even on a slow link.
	flushAfter = 64 << 20
)

// advanceFunc is told how many more bytes have been copied, or 0 during a wait. Its error ends the copy.
type advanceFunc func(bytes int64) error

// seeding has a channel for each volume that is being seeded, which is closed at the end.
var seeding sync.Map

// lockVolume waits until no other container seeds the volume at place. Containers that share a volume may start together,
// and each has another path to it.
func lockVolume(place string, advance advanceFunc) (unlock func(), err error) {
	var parent unix.Stat_t
	if err := unix.Stat(filepath.Dir(place), &parent); err != nil {
		return nil, err
	}

	volume := fmt.Sprintf("%d:%d/%s", parent.Dev, parent.Ino, filepath.Base(place))
	done := make(chan struct{})
	for {
		other, isLocked := seeding.LoadOrStore(volume, done)
		if !isLocked {
			break
		}

		select {
		case <-other.(chan struct{}):
		case <-time.After(time.Second):
		}
		if err := advance(0); err != nil {
			return nil, err
		}
	}

	return func() {
		seeding.Delete(volume)
		close(done)
	}, nil
}

// seedVolume creates the volume directory place as a copy of mountPath in the image, with owners and modes. It does
// nothing if the image has no such directory, or if the volume exists, unless it is empty and refill is set. A new volume
// appears only once it is complete.
func seedVolume(rootfs, mountPath, place string, owners backend.Owners, refill bool, advance advanceFunc) error {
	unlock, err := lockVolume(place, advance)
	if err != nil {
		return err
	}
	defer unlock()

	complete := place + ".seeded"
	if exists(complete) { // an earlier call was interrupted
		return moveEntries(complete, place)
	}

	_, err = os.Lstat(place)
	isMissing := errors.Is(err, fs.ErrNotExist)
	needsFiles := isMissing || (refill && isEmpty(place))
	if !needsFiles {
		return err
	}

	source, err := image.OpenDirectory(rootfs, mountPath)
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR) {
		return nil
	} else if err != nil {
		return err
	}
	defer source.Close()

	staging := place + ".seed" // volume names contain no dots
	if err := os.RemoveAll(staging); err != nil {
		return err
	}
	if err := os.MkdirAll(staging, 0o700); err != nil {
		return err
	}
	defer os.RemoveAll(staging)

	directory, err := openDirectory(staging) // volumed could have replaced it with a link
	if err != nil {
		return err
	}
	defer directory.Close()

	target, err := os.OpenRoot(fmt.Sprint("/proc/self/fd/", directory.Fd()))
	if err != nil {
		return err
	}
	defer target.Close()

	c := &copier{source: source, target: target, disk: directory, owners: owners, advance: advance, linked: map[[2]uint64]string{}}
	if err := c.copyTree("."); err != nil {
		return err
	}

	// The files must be durable before the volume appears. One flush is far faster than one for each file, but it also waits
	// for the other users of the file system, so an empty volume does without.
	if !isEmpty(staging) {
		if err := c.flush(); err != nil {
			return err
		}
	}

	if isMissing {
		return os.Rename(staging, place)
	}

	// Another container may have mounted the directory, so it cannot be replaced.
	if err := os.Rename(staging, complete); err != nil {
		return err
	}

	return moveEntries(complete, place)
}

func openDirectory(path string) (*os.File, error) {
	return os.OpenFile(path, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
}

func isEmpty(path string) bool {
	directory, err := openDirectory(path)
	if err != nil {
		return false
	}
	defer directory.Close()

	_, err = directory.Readdirnames(1)
	return err == io.EOF
}

// moveEntries gives a directory the entries, the owner and the mode of another, which it removes. It replaces no entry.
func moveEntries(from, to string) error {
	source, err := openDirectory(from)
	if err != nil {
		return err
	}
	defer source.Close()

	target, err := openDirectory(to)
	if err != nil {
		return err
	}
	defer target.Close()

	names, err := source.Readdirnames(0)
	if err != nil {
		return err
	}

	for _, name := range names {
		err := unix.Renameat2(int(source.Fd()), name, int(target.Fd()), name, unix.RENAME_NOREPLACE)
		if err != nil && err != unix.EEXIST {
			return fmt.Errorf("move %q: %w", name, err)
		}
	}

	info, err := source.Stat()
	if err != nil {
		return err
	}

	stat := info.Sys().(*syscall.Stat_t)
	if err := errors.Join(target.Chown(int(stat.Uid), int(stat.Gid)), target.Chmod(info.Mode())); err != nil {
		return err
	}

	return os.RemoveAll(from)
}

// copier copies one directory of an image.
type copier struct {
	source, target *os.Root
	disk           *os.File // any file on the target's file system
	owners         backend.Owners
	advance        advanceFunc

	linked    map[[2]uint64]string // the first copy of a file, by device and inode
	unflushed int64                // in bytes
}

// count reports copied bytes, and flushes once there are enough.
func (c *copier) count(bytes int64) error {
	if err := c.advance(bytes); err != nil {
		return err
	}

	c.unflushed += bytes
	if c.unflushed < flushAfter {
		return nil
	}
	return c.flush()
}

func (c *copier) flush() error {
	c.unflushed = 0
	if err := unix.Syncfs(int(c.disk.Fd())); err != nil {
		return fmt.Errorf("sync the copy: %w", err)
	}
	return nil
}

// copyTree copies directories, regular files and links.
func (c *copier) copyTree(name string) error {
	if err := c.count(entryCost); err != nil {
		return err
	}

	source, target := c.source, c.target
	info, err := source.Lstat(name)
	if err != nil {
		return err
	}

	stat := info.Sys().(*syscall.Stat_t)
	chown := func() error { return c.owners.Chown(target, name, stat) }
	switch inode := [2]uint64{stat.Dev, stat.Ino}; {
	case info.Mode()&fs.ModeSymlink != 0:
		to, err := source.Readlink(name)
		if err != nil {
			return err
		}
		if err := target.Symlink(to, name); err != nil {
			return err
		}
		return chown()
	case info.IsDir():
		err = c.copyDirectory(name)
	case !info.Mode().IsRegular():
		return nil
	case c.linked[inode] != "":
		return target.Link(c.linked[inode], name)
	default:
		if stat.Nlink > 1 {
			c.linked[inode] = name
		}
		err = c.copyFile(name)
	}

	if err != nil {
		return err
	}
	if err := chown(); err != nil {
		return err // never set a set-user-ID bit on a file that still belongs to root
	}

	return cmp.Or(target.Chmod(name, info.Mode()), target.Chtimes(name, info.ModTime(), info.ModTime()))
}

func (c *copier) copyDirectory(name string) error {
	directory, err := c.source.Open(name) // fs.ReadDir would refuse a name that is not UTF-8
	if err != nil {
		return err
	}

	entries, err := directory.Readdirnames(0)
	directory.Close()
	if err != nil {
		return err
	}
	if err := c.target.MkdirAll(name, 0o700); err != nil {
		return err
	}

	for _, entry := range entries {
		if err := c.copyTree(filepath.Join(name, entry)); err != nil {
			return err
		}
	}
	return nil
}

func (c *copier) copyFile(name string) error {
	in, err := c.source.Open(name)
	if err != nil {
		return err
	}
	defer in.Close()

	out, err := c.target.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}

	for {
		n, err := io.Copy(out, io.LimitReader(in, copyChunk))
		if err == nil {
			err = c.count(n)
		}
		if err != nil || n < copyChunk {
			return errors.Join(err, out.Close())
		}
	}
}
