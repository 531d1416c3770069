package image

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/runnerd/image/store"
)

// Space describes the file system that holds the images and the containers' writable layers, in bytes.
type Space struct {
	// Free counts each free inode as InodeBytes if that is less than the free bytes.
	Free, Total uint64
	Floor       uint64 // no image is fetched into this last part
	InodeBytes  uint64 // Total per inode; 0 if the file system has no limit on inodes
}

// Space returns the present state of the file system, or the zero Space if that is unknown.
func (c *Client) Space() Space {
	var stat unix.Statfs_t
	if unix.Statfs(c.options.Directory, &stat) != nil || stat.Blocks == 0 {
		return Space{}
	}

	space := Space{Free: stat.Bavail * uint64(stat.Bsize), Total: stat.Blocks * uint64(stat.Bsize), Floor: c.floor}
	if stat.Files > 0 {
		space.InodeBytes = (space.Total + stat.Files - 1) / stat.Files
		space.Free = min(space.Free, stat.Ffree*space.InodeBytes)
	}

	return space
}

// shortageError is a lack of space that has shown before the work began.
type shortageError struct {
	error
	wanted uint64 // free bytes
}

func (e shortageError) Unwrap() error { return e.error }

// OnShortage sets the function that frees space for WithSpace, and reports whether it has. wanted is how many bytes must be free,
// or 0 if that is unknown, as during unpacking.
func (c *Client) OnShortage(makeRoom func(wanted uint64) bool) { c.makeRoom.Store(&makeRoom) }

// WithSpace repeats work for as long as it lacks disk space and some can be freed. All pulls and loads use it.
func (c *Client) WithSpace(ctx context.Context, work func() error) error {
	const attemptsMax = 32
	for attempt := 1; ; attempt++ {
		err := work()
		makeRoom := c.makeRoom.Load()
		if !store.IsNoSpace(err) || makeRoom == nil || attempt == attemptsMax || ctx.Err() != nil {
			return err
		}

		shortage, _ := errors.AsType[shortageError](err)
		if !(*makeRoom)(shortage.wanted) {
			return err
		}
	}
}

// Count returns about how many images and modules there are, and when one was last added or removed. Unlike List, it
// starts no process.
func (c *Client) Count() (count int, changed time.Time) {
	for _, directory := range []string{store.RecordsDirectory(c.options.Directory), filepath.Join(c.options.Directory, modulesName)} {
		entries, _ := os.ReadDir(directory)
		count += len(entries)
		if info, err := os.Stat(directory); err == nil && info.ModTime().After(changed) {
			changed = info.ModTime()
		}
	}
	return count, changed
}

// LayerSize returns how much of a Space the writable layer that was mounted under a name takes, by its bytes or by its
// inodes. It reads the whole layer's metadata.
func (c *Client) LayerSize(name string, space Space) uint64 {
	bytes, inodes := store.Written(c.options.Directory, name)
	return max(bytes, inodes*space.InodeBytes)
}

// KeptLayerSize is like LayerSize for a directory that was passed to MountKept.
func KeptLayerSize(directory string, space Space) uint64 {
	bytes, inodes := store.Usage(directory)
	return max(bytes, inodes*space.InodeBytes)
}
