package filesnapshot

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"math"
	"os"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/passes"
	"colloid.net/ipc/volumepb"
)

// stagedFile is a regular file whose blocks are being merged.
type stagedFile struct {
	*os.File
	parent *os.File
	entry  *volumepb.Entry
	size   int64 // that it is to have

	length   int64 // that it has
	offset   int64 // the least that the next block may have
	cutAt    int64 // the offset of the block that has lost its end, or -1
	isShared bool  // it has other names
}

// beginFile opens or creates the file that the next blocks are for.
func (p *patcher) beginFile(parent *os.File, e *volumepb.Entry, size int64, exists bool) (err error) {
	f := &stagedFile{parent: parent, entry: e, size: size, cutAt: -1}
	p.file = f
	if !exists {
		f.File, err = createAt(parent, nameOf(e))
		return err
	}

	stat, err := statAt(parent, nameOf(e))
	if err != nil {
		return err
	}
	if stat.Mode&unix.S_IFMT != unix.S_IFREG {
		return errors.New("the stored file is not regular")
	}

	f.length, f.isShared = stat.Size, stat.Nlink > 1
	f.File, err = openStaged(parent, nameOf(e), unix.O_RDWR)
	if err != nil || f.length <= size {
		return err
	}

	f.cutAt = size - size%passes.BlockSize
	return p.resize()
}

func (p *patcher) resize() error {
	if err := p.unshare(); err != nil {
		return err
	}

	p.file.length = p.file.size
	return p.file.Truncate(p.file.size)
}

// unshare replaces the current file by a copy if it has other names, because those need not get the same change.
func (p *patcher) unshare() error {
	f := p.file
	if !f.isShared {
		return nil
	}
	if err := removeAt(p.directory, stageSpare); err != nil {
		return err
	}

	spare, err := createAt(p.directory, stageSpare)
	if err != nil {
		return err
	}

	shared := f.File
	defer shared.Close()

	f.File, f.isShared = spare, false
	if _, err := copyFile(spare, shared, f.length, func(size int64) error { return p.space.charge(int(size)) }); err != nil {
		return err
	}
	return os.NewSyscallError("rename", unix.Renameat(fd(p.directory), stageSpare, fd(f.parent), nameOf(f.entry)))
}

// putBlock writes a block of the current file. Empty data means zeros.
func (p *patcher) putBlock(offset int64, data []byte) error {
	f := p.file
	if f == nil || offset < f.offset || offset >= f.size {
		return fmt.Errorf("the block at byte %d is outside the file, or out of order", offset)
	}
	if len(data) > 0 && int64(len(data)) != min(passes.BlockSize, f.size-offset) {
		return fmt.Errorf("the block at byte %d has %d bytes", offset, len(data))
	}

	if err := p.keepHashesBefore(offset); err != nil {
		return err
	}
	if p.old.Kind == passes.Hash && p.old.Number == offset {
		p.old.Next()
	}

	f.offset = offset + passes.BlockSize
	if err := p.unshare(); err != nil {
		return err
	}
	if len(data) == 0 {
		return os.NewSyscallError("fallocate", unix.Fallocate(fd(f.File), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, offset, passes.BlockSize))
	}

	if err := p.space.charge(len(data)); err != nil {
		return err
	}
	if _, err := f.WriteAt(data, offset); err != nil {
		return err
	}

	// The hash is of the stored bytes, so it does not matter if the sender's file changed while it was read.
	f.length = max(f.length, offset+int64(len(data)))
	return p.next.addHash(offset, sha256.Sum256(data))
}

// keepHashesBefore copies the old hashes of the current file up to an offset.
func (p *patcher) keepHashesBefore(offset int64) error {
	for ; p.old.Kind == passes.Hash && p.old.Number < offset; p.old.Next() {
		hash := [sha256.Size]byte(p.old.Data)
		if p.old.Number == p.file.cutAt {
			clear(hash[:]) // matches no block
		}
		if err := p.next.addHash(p.old.Number, hash); err != nil {
			return err
		}
	}
	return nil
}

// finishFile completes the current file, if there is one.
func (p *patcher) finishFile() error {
	f := p.file
	if f == nil {
		return nil
	}
	if err := p.keepHashesBefore(math.MaxInt64); err != nil {
		return err
	}

	if f.length < f.size {
		if err := p.resize(); err != nil {
			return err
		}
	}
	if err := p.resetMetadata(f.parent, f.File, f.entry); err != nil {
		return err
	}

	p.file = nil
	return f.Close()
}
