package filesnapshot

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/blocks"
	"colloid.net/ipc/fence"
	"colloid.net/ipc/volumepb"
)

// ExportTree writes the volumes below root, which nothing may change meanwhile, as a tar archive in the layout of
// Snapshot.Export. It calls confirm before it writes the end of the archive, so that no failure leaves a valid one.
// With paths, the archive has only those files and directories. It may return *Omissions.
func ExportTree(ctx context.Context, root string, w io.Writer, confirm func() error, paths ...[]byte) error {
	return ExportIntact(ctx, root, nil, w, confirm, paths...)
}

// ExportIntact is like ExportTree, but omits the files and directories that use lost blocks of their device.
func ExportIntact(ctx context.Context, root string, lost blocks.Set, w io.Writer, confirm func() error, paths ...[]byte) error {
	const xattrSizeMax = 64 << 10
	t := &treeExport{archive: newArchiveWriter(w), links: map[uint64]string{}, buffer: make([]byte, xattrSizeMax), lost: lost}
	if err := walkTree(ctx, root, paths, t.add); err != nil {
		return err
	}
	if err := confirm(); err != nil {
		return err
	}

	return t.archive.finish()
}

type treeExport struct {
	archive *archiveWriter
	links   map[uint64]string // the first path of each inode with several
	buffer  []byte
	lost    blocks.Set
}

func (t *treeExport) add(_ context.Context, parent *os.File, path string, stat *unix.Stat_t) error {
	e := &volumepb.Entry{Path: []byte(path), Mode: stat.Mode, Uid: fence.InnerID(stat.Uid), Gid: fence.InnerID(stat.Gid),
		Mtime: entryTime(time.Unix(stat.Mtim.Unix())), Link: []byte(t.links[stat.Ino])}

	if kind(e) == unix.S_IFLNK {
		size, err := unix.Readlinkat(fd(parent), filepath.Base(path), t.buffer)
		if err != nil {
			return os.NewSyscallError("readlink", err)
		}
		if size == 0 { // its block has been replaced with zeros
			return t.omitDamaged(e)
		}
		e.Link = t.buffer[:size]
	}

	if len(e.Link) > 0 || kind(e) == unix.S_IFIFO || isDevice(e.Mode) {
		return t.archive.add(e, nil, 0, nil)
	}

	file, err := openAt(parent, filepath.Base(path), unix.O_RDONLY)
	if err != nil {
		return err
	}
	defer file.Close()

	damaged, err := blocksOf(file, t.lost)
	if err != nil {
		return err
	}
	if len(damaged) > 0 {
		return t.omitDamaged(e)
	}

	e.Xattrs, err = readXattrs(file, t.buffer)
	if err != nil {
		return err
	}

	if kind(e) == unix.S_IFDIR {
		return t.addDirectory(e)
	}
	if stat.Nlink > 1 {
		t.links[stat.Ino] = path
	}

	var regions []region
	err = dataRanges(file, stat.Size, func(offset, length int64) error {
		regions = append(regions, region{offset, length})
		return nil
	})
	if err != nil {
		return err
	}

	return t.archive.add(e, regions, stat.Size, func(part region) error {
		_, err := io.CopyN(t.archive, io.NewSectionReader(file, part.offset, part.length), part.length)
		if err != nil {
			return fmt.Errorf("copy the file to the archive: %w", err)
		}
		return nil
	})
}

func (t *treeExport) omitDamaged(e *volumepb.Entry) error {
	t.archive.omitted.note(omittedDamaged, e)
	t.archive.omitted.damaged.add(string(e.Path))
	if kind(e) == unix.S_IFDIR {
		return filepath.SkipDir
	}
	return nil
}

// addDirectory omits a directory at the last level that a path may have, and with it all its contents.
func (t *treeExport) addDirectory(e *volumepb.Entry) error {
	if levels := strings.Count(string(e.Path), "/") + 1; levels >= depthMax {
		t.archive.omitted.note(omittedDeep, e)
		return filepath.SkipDir
	}
	return t.archive.add(e, nil, 0, nil)
}
