package filesnapshot

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/disk"
)

const (
	// cacheInterval bounds the work that a crash loses. A shorter one would sync more often, and add links to short imports.
	cacheInterval = 20 * time.Second
	// unsyncedMax bounds the memory for the files that wait to enter a cache.
	unsyncedMax = 100_000
)

// A Cache keeps whole files from one import for the next, as hard links in a flat directory. A file gets its name there only once
// its content is durable.
//
// The files of an imported tree share their inodes with the cache, so the cache must be deleted before anything writes to the tree.
// Only one import may use a cache at a time.
type Cache struct {
	path      string
	directory *os.File
	unsynced  []cachedFile
	synced    time.Time
}

type cachedFile struct {
	path []byte // in the imported tree
	key  volumepb.CacheKey
}

// OpenCache opens the cache at path, or creates it. It must be on the file system of the imported trees.
func OpenCache(path string) (*Cache, error) {
	if err := os.Mkdir(path, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}

	directory, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil, err
	}
	return &Cache{path: path, directory: directory, synced: time.Now()}, nil
}

// Close releases the cache, and leaves its files.
func (c *Cache) Close() { c.directory.Close() }

// Keys returns the keys of the cached files.
func (c *Cache) Keys() (map[volumepb.CacheKey]bool, error) {
	keys := map[volumepb.CacheKey]bool{}
	err := c.eachName(func(name string) {
		if key, ok := volumepb.ParseCacheKey(name); ok {
			keys[key] = true
		}
	})
	return keys, err
}

func (c *Cache) eachName(visit func(name string)) error {
	directory, err := openAt(c.directory, ".", unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	defer directory.Close()

	for {
		names, err := directory.Readdirnames(1024)
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}

		for _, name := range names {
			visit(name)
		}
	}
}

// CacheSize returns the bytes that the files of the cache at path take on the disk, or 0 if it cannot be read.
func CacheSize(path string) (size uint64) {
	directory, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return 0
	}
	defer directory.Close()

	c := Cache{directory: directory}
	_ = c.eachName(func(name string) {
		var stat unix.Stat_t
		if unix.Fstatat(fd(directory), name, &stat, unix.AT_SYMLINK_NOFOLLOW) == nil {
			size += uint64(stat.Blocks) * 512
		}
	})
	return size
}

// Delete removes a file from the cache.
func (c *Cache) Delete(key volumepb.CacheKey) error {
	return os.Remove(filepath.Join(c.path, key.String()))
}

// Flush adds the complete files that Import has written below root, also if it has failed.
func (c *Cache) Flush(root string) error {
	files := c.unsynced
	c.unsynced = nil
	defer func() { c.synced = time.Now() }()

	if len(files) == 0 {
		return nil
	}
	if err := disk.SyncFS(root); err != nil {
		return err
	}

	t, err := openTree(root)
	if err != nil {
		return err
	}
	defer t.close()

	for _, file := range files {
		parent, name, err := t.parent(file.path)
		if err != nil {
			return err
		}

		err = unix.Linkat(fd(parent), name, fd(c.directory), file.key.String(), 0)
		if err != nil && err != unix.EEXIST {
			return os.NewSyscallError("link", err)
		}
	}
	return nil
}

// add notes a complete file below root for the next Flush, and calls that if it is due.
func (c *Cache) add(root string, file cachedFile) error {
	c.unsynced = append(c.unsynced, file)
	if time.Since(c.synced) < cacheInterval && len(c.unsynced) < unsyncedMax {
		return nil
	}
	return c.Flush(root)
}

// reuse returns a filler that links a cached file. size is the value of volumepb.RecordCachedSize.
func (c *Cache) reuse(key volumepb.CacheKey, size string) filler {
	return func(parent *os.File, name string) (*os.File, error) {
		file, err := openAt(c.directory, key.String(), unix.O_RDONLY)
		if err != nil {
			return nil, fmt.Errorf("reuse the content of an earlier copy: %w", err)
		}

		// A synchronous volume's file system may come from another host, which could have put anything here.
		info, err := file.Stat()
		if err != nil {
			return file, err
		}
		if !info.Mode().IsRegular() || strconv.FormatInt(info.Size(), 10) != size {
			return file, errors.Join(errors.New("the content of an earlier copy has another size"), c.Delete(key))
		}

		// Without privileges, only a writable file can get attributes.
		if info.Mode().Perm()&0o200 == 0 {
			if err := file.Chmod(0o600); err != nil {
				return file, err
			}
		}
		return file, os.NewSyscallError("link", unix.Linkat(fd(c.directory), key.String(), fd(parent), name, 0))
	}
}
