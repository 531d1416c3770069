package volumes

import (
	"archive/tar"
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"slices"
	"time"

	"colloid.net/cli/filetree"
	"colloid.net/internal/workload"
	"colloid.net/ipc/passes"
	"colloid.net/ipc/volumepb"
)

// The file types of st_mode, which not every system's package syscall has.
const (
	modePipe      = 0o010000
	modeDirectory = 0o040000
	modeRegular   = 0o100000
	modeSymlink   = 0o120000
)

var fileTypes = map[fs.FileMode]uint32{0: modeRegular, fs.ModeDir: modeDirectory, fs.ModeSymlink: modeSymlink, fs.ModeNamedPipe: modePipe}

// sendTree merges a walk of the data with the index. A last pass returns the fingerprint, or filetree.ErrChanged if anything has changed
// meanwhile, because the files of a running database would not fit together.
func (p *pass) sendTree(data *filetree.Data) (fingerprint []byte, err error) {
	top := p.volume
	switch data.Info().Mode().Type() {
	case fs.ModeDir:
	case 0:
		top = path.Join(top, workload.SingleFile)
		if err := p.put(&volumepb.Entry{Path: []byte(p.volume), Mode: modeDirectory | 0o755}, 0, passes.Version{}); err != nil {
			return nil, err
		}
	default:
		return nil, errNoTree
	}

	versionOf := data.Versions(p.settled)
	if p.isEarly {
		return nil, data.WalkLive(func(e filetree.Entry) error { return p.sendEntry(data, top, e, versionOf(e)) })
	}

	var hashable int64
	seen := newWalkHash()
	err = data.Walk(func(e filetree.Entry) error {
		seen.add(e)
		hashable += hashableBytes(e)
		return p.sendEntry(data, top, e, versionOf(e))
	})
	if err == nil {
		err = p.changes.Flush() // the owner works during the second walk
	}
	if err == nil {
		fingerprint, err = confirmTree(data, seen, hashable)
		p.walked = seen.String()
	}

	if filetree.IsGone(err) {
		return nil, filetree.ErrChanged
	}
	return fingerprint, err
}

// confirmTree walks the data again, and returns its fingerprint if the walk is the same. Nothing else notices a program of the host that
// writes to a file after the pass has been there.
func confirmTree(data *filetree.Data, seen *walkHash, hashable int64) ([]byte, error) {
	now, f := newWalkHash(), newFingerprinter(data, hashable)
	err := data.Walk(func(e filetree.Entry) error {
		now.add(e)
		return f.add(e)
	})
	if err == nil && !bytes.Equal(now.Sum(nil), seen.Sum(nil)) {
		return nil, filetree.ErrChanged
	}
	return f.sum(), err
}

// walkHash is a running hash of all that shows a change of a walk's entries.
type walkHash struct {
	hash.Hash
	buffer []byte
}

func newWalkHash() *walkHash { return &walkHash{Hash: sha256.New()} }

func (h *walkHash) add(e filetree.Entry) {
	h.buffer = h.buffer[:0]
	for _, text := range []string{e.Name, e.Link, e.SameAs} {
		h.buffer = append(append(h.buffer, text...), 0)
	}

	// A program can set the modification time back, but not the change time.
	for _, number := range []int64{e.Info.Size(), int64(e.Info.Mode()), e.Info.ModTime().UnixNano(), filetree.ChangeTime(e.Info).UnixNano()} {
		h.buffer = binary.AppendVarint(h.buffer, number)
	}
	h.Write(h.buffer)
}

// sendEmpty puts an empty directory, or one with an empty single file.
func (p *pass) sendEmpty(isFile bool) error {
	now := time.Now().UnixNano()
	err := p.put(&volumepb.Entry{Path: []byte(p.volume), Mode: modeDirectory | 0o755, Mtime: now}, 0, passes.Version{})
	if err != nil || !isFile {
		return err
	}

	err = p.put(&volumepb.Entry{Path: []byte(path.Join(p.volume, workload.SingleFile)), Mode: modeRegular | 0o666, Mtime: now}, 0, passes.Version{})
	p.skipHashes()
	return err
}

// sendEntry sends the differences of one entry, which belongs below top. If the entry is gone, it has sent nothing of it, and the next call
// deletes the stored one.
func (p *pass) sendEntry(data *filetree.Data, top string, e filetree.Entry, version filetree.Version) error {
	// A rename of a directory can change which name of a file comes first, and changes no Version. So later names are always sent.
	if e.SameAs != "" {
		version = filetree.Version{}
	}

	name := []byte(path.Join(top, e.Name))
	if err := p.deleteBefore(name); err != nil {
		return err
	}

	isStored := p.index.IsAt(name) && p.index.Version() == passes.Version(version)
	if version != (filetree.Version{}) && isStored {
		p.index.NextFile()
		if e.HasContent() {
			p.covered.Add(uint64(e.Info.Size()))
		}
		return nil
	}

	entry, err := entryOf(data, top, e)
	if err != nil {
		return fmt.Errorf("read %q: %w", e.Name, err)
	}
	if !e.HasContent() {
		defer p.skipHashes()
		return p.put(entry, 0, passes.Version(version))
	}

	if err := data.RefuseKey(e); err != nil {
		return err
	}
	file, err := data.Open(e)
	if err != nil {
		return err
	}
	defer file.Close()

	if err := p.put(entry, e.Info.Size(), passes.Version(version)); err != nil {
		return err
	}
	return p.sendBlocks(file, e.Info)
}

// deleteBefore deletes the stored entries before a path, because the walk has passed them. nil is the end.
func (p *pass) deleteBefore(name []byte) error {
	for ; p.index.IsBefore(name); p.index.NextFile() {
		if err := p.changes.Write(passes.Record{Kind: passes.Delete, Data: p.index.Entry.Path}); err != nil {
			return err
		}
	}
	return p.checkIndex()
}

// checkIndex must pass between a file's blocks and the next change, which tells the owner that the file is complete.
func (p *pass) checkIndex() error {
	if p.index.Kind == passes.File || p.index.Kind == passes.End {
		return nil
	}
	return fmt.Errorf("read the host's index: %w", cmp.Or(p.index.Err, errors.New("a record is out of place")))
}

// put sends an entry, and moves the index to the hashes of the stored one.
func (p *pass) put(e *volumepb.Entry, size int64, version passes.Version) error {
	record, err := passes.FileRecord(e, size, version)
	if err != nil {
		return fmt.Errorf("send %q: %w", e.Path, err)
	}

	if err := p.deleteBefore(e.Path); err != nil {
		return err
	}
	if p.index.IsAt(e.Path) {
		p.index.Next()
	}
	return p.changes.Write(record)
}

func (p *pass) skipHashes() {
	if p.index.Kind == passes.Hash {
		p.index.NextFile()
	}
}

// sendBlocks sends the blocks of a file that differ from the stored ones. It does not read holes.
func (p *pass) sendBlocks(file *os.File, info fs.FileInfo) error {
	defer p.skipHashes() // the owner cuts off the blocks beyond the size

	for offset, size := int64(0), info.Size(); offset < size; {
		start := min(filetree.SkipHole(file, info, offset), size)
		if start < size {
			start -= start % passes.BlockSize
		}
		if err := p.zeroBefore(start); err != nil {
			return err
		}

		end := min(start+passes.BlockSize, size)
		if start < end {
			if err := p.sendBlock(file, start, p.block[:end-start]); err != nil {
				return err
			}
		}

		p.covered.Add(uint64(end - offset))
		offset = end
	}
	return nil
}

// zeroBefore clears the stored blocks before an offset, where the file now has a hole or zeros.
func (p *pass) zeroBefore(offset int64) error {
	for ; p.index.Kind == passes.Hash && p.index.Number < offset; p.index.Next() {
		if err := p.changes.Write(passes.Record{Kind: passes.Block, Number: p.index.Number}); err != nil {
			return err
		}
	}
	return nil
}

// sendBlock reads one block into a buffer of its length, and sends it unless it is stored.
func (p *pass) sendBlock(file *os.File, offset int64, block []byte) error {
	n, err := file.ReadAt(block, offset)
	switch {
	case err == io.EOF && p.isEarly: // the file has shrunk, so it has another Version by now
		clear(block[n:])
	case err == io.EOF:
		return filetree.ErrChanged
	case err != nil:
		return errors.New(err.Error()) // a walk must not go on as if the file were gone, because a part has been sent
	}

	if passes.IsZero(block) {
		return p.zeroBefore(offset + 1)
	}

	if p.index.Kind == passes.Hash && p.index.Number == offset {
		isStored := sha256.Sum256(block) == [sha256.Size]byte(p.index.Data)
		p.index.Next()
		if isStored {
			return p.ctx.Err()
		}
	}

	p.sent.Add(uint64(len(block)))
	return p.changes.Write(passes.Record{Kind: passes.Block, Number: offset, Data: block})
}

// entryOf describes an entry that belongs below top. volumed reports the attributes that a volume cannot have.
func entryOf(data *filetree.Data, top string, e filetree.Entry) (*volumepb.Entry, error) {
	header, err := tar.FileInfoHeader(unnamedOwners{e.Info}, "")
	if err != nil {
		return nil, err
	}

	entry := &volumepb.Entry{
		Path: []byte(path.Join(top, e.Name)), Link: []byte(filepath.ToSlash(e.Link)),
		Mode: fileTypes[e.Info.Mode().Type()] | uint32(header.Mode&0o7777), Uid: uint32(header.Uid), Gid: uint32(header.Gid),
		Mtime: int64(e.Info.ModTime().Sub(time.Unix(0, 0))), // unlike UnixNano, Sub clamps
	}

	// On Linux, Docker shows a container the files' own owners. Elsewhere it lets every user of the container use them.
	if runtime.GOOS != "linux" {
		entry.Uid = 0
		entry.Gid = 0
		entry.Mode |= 0o666 | (entry.Mode&0o100)>>3 | (entry.Mode&0o100)>>6
	}

	if e.SameAs != "" {
		entry.Link = []byte(path.Join(top, e.SameAs))
		return entry, nil
	}

	attributes, err := data.Attributes(e)
	for _, name := range slices.Sorted(maps.Keys(attributes)) {
		entry.Xattrs = append(entry.Xattrs, &volumepb.Xattr{Name: []byte(name), Value: []byte(attributes[name])})
	}
	return entry, err
}

// unnamedOwners keeps package tar from looking up the names of a file's owners.
type unnamedOwners struct{ fs.FileInfo }

func (unnamedOwners) Uname() (string, error) { return "", nil }
func (unnamedOwners) Gname() (string, error) { return "", nil }
