package filesnapshot

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/disk"
)

// The entries of a stage's directory.
const (
	stageTree     = "tree"      // has the volume's directory
	stageIndex    = "index"     // see indexWriter
	stageNewIndex = "index.new" // is being written
	stageSpare    = "spare"     // a copy that is about to replace a file
)

// A Stage is the hidden directory in which the passes of a first copy build a volume; see package passes.
//
// A stage has an index only while that describes exactly the durable state of its tree. A synchronous volume's file system may come from
// another host, so a stage is as untrusted as the changes. Only one pass may use it at a time.
type Stage struct {
	// Stored is about the bytes that the tree took on the disk before this pass.
	Stored uint64

	path, volume    string
	directory, tree *os.File
	index           *os.File // has no name any more
	space           spaceGuard
}

// OpenStage begins a pass in the directory at path, which it creates if necessary. The pass leaves reserve bytes free.
func OpenStage(ctx context.Context, path, volume string, reserve int64) (*Stage, error) {
	s := &Stage{path: path, volume: volume, space: spaceGuard{path: path, reserve: reserve}}
	err := s.resume(ctx)
	if err != nil && ctx.Err() == nil { // there is nothing to resume, and the sender has all the data
		s.Close()
		err = s.restart(ctx)
	}
	if err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

func (s *Stage) restart(ctx context.Context) error {
	if err := disk.RemoveAll(s.path); err != nil {
		return err
	}
	if err := os.MkdirAll(s.Tree(), 0o700); err != nil {
		return err
	}
	return s.resume(ctx)
}

// resume opens an existing stage, and takes its index away.
func (s *Stage) resume(ctx context.Context) (err error) {
	s.directory, err = openStageDirectory(s.path)
	if err != nil {
		return err
	}
	s.tree, err = openAt(s.directory, stageTree, unix.O_DIRECTORY)
	if err != nil {
		return err
	}

	name := stageIndex
	s.index, s.Stored, err = openIndex(s.directory, name)
	if errors.Is(err, fs.ErrNotExist) {
		if err := s.hashTree(ctx); err != nil {
			return err
		}

		name = stageNewIndex
		s.index, s.Stored, err = openIndex(s.directory, name)
	}
	if err != nil {
		return err
	}

	// A crash must not leave the index beside a tree that has changed since.
	if err := removeAt(s.directory, name); err != nil {
		return err
	}
	return s.directory.Sync()
}

func openStageDirectory(path string) (*os.File, error) {
	return os.OpenFile(path, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
}

// Close releases the stage, and leaves its files.
func (s *Stage) Close() {
	s.index.Close()
	s.tree.Close()
	s.directory.Close()
}

// Tree returns the directory that has the volume's directory.
func (s *Stage) Tree() string { return filepath.Join(s.path, stageTree) }

// Index returns the index as it was before this pass.
func (s *Stage) Index() io.Reader { return io.NewSectionReader(s.index, indexHeaderSize, fileSizeMax) }

// StageSize returns about the bytes that the stage at path takes on the disk.
func StageSize(path string) (size uint64) {
	directory, err := openStageDirectory(path)
	if err != nil {
		return 0
	}
	defer directory.Close()

	if index, size, err := openIndex(directory, stageIndex); err == nil {
		index.Close()
		return size
	}

	_ = filepath.WalkDir(path, func(path string, _ fs.DirEntry, _ error) error { // an unreadable entry does not count
		var stat unix.Stat_t
		if unix.Lstat(path, &stat) == nil {
			size += uint64(stat.Blocks) * 512
		}
		return nil
	})
	return size
}

// checkStaged is like checkEntry, but also refuses a device, which would give the sender access to this host's hardware.
func checkStaged(e *volumepb.Entry) error {
	if isDevice(e.Mode) {
		return fmt.Errorf("%.200q is a device", e.Path)
	}
	return checkEntry(e)
}

// hasContent reports whether an entry is the first name of a regular file.
func hasContent(e *volumepb.Entry) bool { return kind(e) == unix.S_IFREG && !hardLink(e) }

// openStaged is like openAt, but the file's mode does not stop a cell without privileges. The caller has to set the mode anew.
func openStaged(parent *os.File, name string, flags int) (*os.File, error) {
	file, err := openAt(parent, name, flags)
	if errors.Is(err, unix.EACCES) && unix.Fchmodat(fd(parent), name, 0o700, 0) == nil { // a link would have given ELOOP
		return openAt(parent, name, flags)
	}
	return file, err
}

func statAt(parent *os.File, name string) (stat unix.Stat_t, err error) {
	err = unix.Fstatat(fd(parent), name, &stat, unix.AT_SYMLINK_NOFOLLOW)
	return stat, os.NewSyscallError("stat", err)
}

// removeAt removes an entry of a directory, and all below it. The entry need not exist.
func removeAt(parent *os.File, name string) error {
	switch err := unix.Unlinkat(fd(parent), name, 0); err {
	case unix.ENOENT:
		return nil
	case unix.EISDIR:
		return disk.RemoveAll(fmt.Sprint("/proc/self/fd/", fd(parent), "/", name))
	default:
		return os.NewSyscallError("unlink", err)
	}
}
