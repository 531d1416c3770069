package filesnapshot

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/passes"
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

// indexHeaderSize is the size of the number with which an index's file begins: the bytes that the tree takes on the disk.
const indexHeaderSize = 8

func openIndex(directory *os.File, name string) (file *os.File, stored uint64, err error) {
	file, err = openAt(directory, name, unix.O_RDONLY)
	if err != nil {
		return nil, 0, err
	}

	var header [indexHeaderSize]byte
	if _, err := file.ReadAt(header[:], 0); err != nil {
		file.Close()
		return nil, 0, err
	}
	return file, binary.BigEndian.Uint64(header[:]), nil
}

// indexWriter writes the file stageNewIndex.
type indexWriter struct {
	file    *os.File
	records *passes.Writer
	stored  uint64

	size      int64 // of the last File
	versionAt int64 // the offset of its Version
}

func (s *Stage) createIndex() (*indexWriter, error) {
	if err := removeAt(s.directory, stageNewIndex); err != nil {
		return nil, err
	}

	file, err := createAt(s.directory, stageNewIndex)
	if err != nil {
		return nil, err
	}
	return &indexWriter{file: file, records: passes.NewWriter(io.NewOffsetWriter(file, indexHeaderSize))}, nil
}

func (w *indexWriter) addFile(r passes.Record, e *volumepb.Entry) error {
	if kind(e) == unix.S_IFDIR {
		w.stored += diskBlock
	}

	err := w.records.Write(r)
	w.size = r.Number
	w.versionAt = indexHeaderSize + w.records.Written - int64(len(r.Data))
	return err
}

func (w *indexWriter) addHash(offset int64, hash [sha256.Size]byte) error {
	if offset >= w.size {
		return nil
	}

	w.stored += uint64(min(w.size-offset, passes.BlockSize)+diskBlock-1) / diskBlock * diskBlock
	return w.records.Write(passes.Record{Kind: passes.Hash, Number: offset, Data: hash[:]})
}

// forgetVersion clears the Version of the last File.
func (w *indexWriter) forgetVersion() error {
	if err := w.records.Flush(); err != nil {
		return err
	}

	_, err := w.file.WriteAt(make([]byte, len(passes.Version{})), w.versionAt)
	return err
}

func (w *indexWriter) finish() error {
	if err := w.records.Write(passes.Record{Kind: passes.End}); err != nil {
		return err
	}
	if err := w.records.Flush(); err != nil {
		return err
	}

	_, err := w.file.WriteAt(binary.BigEndian.AppendUint64(nil, w.stored), 0)
	return err
}

// hashTree writes stageNewIndex from the files themselves. It has no Versions, so the sender reads every file and states all metadata.
func (s *Stage) hashTree(ctx context.Context) error {
	index, err := s.createIndex()
	if err != nil {
		return err
	}
	defer index.file.Close()

	h := &treeHasher{ctx: ctx, index: index, firstNames: map[uint64][]byte{}, block: make([]byte, passes.BlockSize)}
	if _, err := statAt(s.tree, s.volume); err == nil {
		if err := h.add(s.tree, s.volume, s.volume); err != nil {
			return err
		}
	}
	return index.finish()
}

type treeHasher struct {
	ctx        context.Context
	index      *indexWriter
	firstNames map[uint64][]byte // of the files that have several, by inode
	block      []byte
}

// add lists an entry of a directory, and all below it.
func (h *treeHasher) add(parent *os.File, name, path string) error {
	stat, err := statAt(parent, name)
	if err != nil {
		return err
	}

	e := &volumepb.Entry{Path: []byte(path), Mode: stat.Mode&unix.S_IFMT | 0o700}
	if kind(e) == unix.S_IFREG && stat.Nlink > 1 {
		e.Link = h.firstNames[stat.Ino]
		if e.Link == nil {
			h.firstNames[stat.Ino] = e.Path
		}
	}

	record, err := passes.FileRecord(e, stat.Size, passes.Version{})
	if err := errors.Join(err, checkStaged(e), h.ctx.Err()); err != nil {
		return err
	}
	if err := h.index.addFile(record, e); err != nil {
		return err
	}
	if kind(e) != unix.S_IFDIR && !hasContent(e) {
		return nil
	}

	file, err := openStaged(parent, name, unix.O_RDONLY)
	if err != nil {
		return err
	}
	defer file.Close()

	if hasContent(e) {
		return h.addBlocks(file, stat.Size)
	}
	return h.addEntries(file, path)
}

func (h *treeHasher) addEntries(directory *os.File, path string) error {
	names, err := directory.Readdirnames(0)
	if err != nil {
		return err
	}

	slices.Sort(names)
	for _, name := range names {
		if err := h.add(directory, name, path+"/"+name); err != nil {
			return err
		}
	}
	return nil
}

func (h *treeHasher) addBlocks(file *os.File, size int64) error {
	var offset int64
	return dataRanges(file, size, func(start, length int64) error {
		for offset = max(offset, start-start%passes.BlockSize); offset < start+length; offset += passes.BlockSize {
			block := h.block[:min(passes.BlockSize, size-offset)]
			_, err := file.ReadAt(block, offset)
			if err == nil && !passes.IsZero(block) {
				err = h.index.addHash(offset, sha256.Sum256(block))
			}
			if err := errors.Join(err, h.ctx.Err()); err != nil {
				return err
			}
		}
		return nil
	})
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
