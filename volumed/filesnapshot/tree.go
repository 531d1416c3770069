package filesnapshot

import (
	"context"
	"fmt"
	"hash/maphash"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/volumepb"
)

// walkTree is like Snapshot.WalkPaths for the volumes below root, which nothing may change meanwhile. It reads only the directories
// on the way to the paths.
func walkTree(ctx context.Context, root string, paths [][]byte, visit visitor) error {
	walker := &pass{Scanner: &Scanner{seed: maphash.MakeSeed()}}
	if len(paths) == 0 {
		return walker.walkRoot(ctx, root, visit)
	}

	approach := func(path string) error {
		if slices.ContainsFunc(paths, func(goal []byte) bool { return len(goal) > len(path) && isWithin(goal, []byte(path)) }) {
			return nil
		}
		return filepath.SkipDir
	}

	absent := slices.Clone(paths)
	err := walker.walkRoot(ctx, root, func(_ context.Context, _ *os.File, path string, _ *unix.Stat_t) error {
		absent = slices.DeleteFunc(absent, func(goal []byte) bool { return string(goal) == path })
		return approach(path)
	})
	if err != nil {
		return err
	}
	if len(absent) > 0 {
		return fmt.Errorf("the snapshot has no file %.200q; each path begins with the name of a volume", absent[0])
	}

	return walker.walkRoot(ctx, root, func(ctx context.Context, parent *os.File, path string, stat *unix.Stat_t) error {
		if slices.ContainsFunc(paths, func(top []byte) bool { return isWithin([]byte(path), top) }) {
			return visit(ctx, parent, path, stat)
		}
		return approach(path)
	})
}

// ListTree is like Snapshot.List for the volumes below root.
func ListTree(ctx context.Context, root string, paths [][]byte, depth int, send func([]*volumepb.File) error) error {
	batch := fileBatch{send: send}
	links := map[uint64]string{} // the first path of each inode with several

	err := walkTree(ctx, root, paths, func(_ context.Context, parent *os.File, path string, stat *unix.Stat_t) error {
		if depth > 0 && strings.Count(path, "/") >= depth {
			return filepath.SkipDir
		}

		file := &volumepb.File{Path: []byte(path), Mode: stat.Mode, Mtime: entryTime(time.Unix(stat.Mtim.Unix())), Link: []byte(links[stat.Ino])}
		switch fileType := stat.Mode & unix.S_IFMT; {
		case fileType == unix.S_IFLNK:
			target := make([]byte, unix.PathMax)
			size, err := unix.Readlinkat(fd(parent), filepath.Base(path), target)
			if err != nil {
				return os.NewSyscallError("readlink", err)
			}
			file.Link = slices.Clone(target[:size])
		case fileType == unix.S_IFREG && len(file.Link) == 0:
			file.Size = uint64(stat.Size)
			if stat.Nlink > 1 {
				links[stat.Ino] = path
			}
		}
		return batch.add(file)
	})
	if err != nil {
		return err
	}
	return batch.flush()
}

// MeasureTree returns the disk space of some files and directories below root, in bytes.
func MeasureTree(ctx context.Context, root string, paths [][]byte) (size int64, err error) {
	err = walkTree(ctx, root, paths, func(_ context.Context, _ *os.File, _ string, stat *unix.Stat_t) error {
		size += stat.Blocks * 512
		return nil
	})
	return size, err
}

// AddVolumes creates empty volumes below root.
func AddVolumes(root string, names []string) error {
	if len(names) == 0 {
		return nil
	}

	b, err := openBuilder(root)
	if err != nil {
		return err
	}
	defer b.close()

	for _, name := range names {
		entry := &volumepb.Entry{Path: []byte(name), Mode: unix.S_IFDIR | 0o755, Mtime: time.Now().UnixNano()}
		if err := b.add(entry, nil); err != nil {
			return err
		}
	}
	return b.finish()
}

// CheckLimits fails if no snapshot could hold the volumes below root. They may be in use.
func CheckLimits(ctx context.Context, root string) error {
	var files int
	walker := &pass{Scanner: &Scanner{seed: maphash.MakeSeed()}, racing: true}
	return walker.walkRoot(ctx, root, func(context.Context, *os.File, string, *unix.Stat_t) error {
		files++
		if files > filesMax {
			return errTooManyFiles
		}
		return nil
	})
}
