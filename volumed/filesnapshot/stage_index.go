package filesnapshot

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/passes"
	"colloid.net/ipc/volumepb"
)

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
