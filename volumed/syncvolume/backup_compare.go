package syncvolume

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"

	"colloid.net/internal/ratelog"
	"colloid.net/ipc/blocks"
	"colloid.net/volumed/holder"
)

// blockDevice is a synchronous volume during an import.
type blockDevice interface {
	io.ReaderAt
	io.WriterAt
	Zero(offset, length int64) error
}

// zeroPadded reads a disk image as if zeros followed its end.
type zeroPadded struct {
	image io.ReaderAt
	size  int64
}

func (z zeroPadded) ReadAt(p []byte, offset int64) (int, error) {
	inside := min(int64(len(p)), max(0, z.size-offset))
	clear(p[inside:])
	if inside == 0 {
		return len(p), nil
	}

	if n, err := z.image.ReadAt(p[:inside], offset); err != nil {
		return n, err
	}
	return len(p), nil
}

// compareBuffers keeps a restore from making as much garbage as it compares.
var compareBuffers = sync.Pool{New: func() any { return new([]byte) }}

// differingBlocks returns the runs of data that an image does not have. An unreadable block differs, because damage is a reason to
// restore a backup.
func differingBlocks(image io.ReaderAt, offset int64, data []byte) []blocks.Range {
	buffer := compareBuffers.Get().(*[]byte)
	defer compareBuffers.Put(buffer)

	*buffer = slices.Grow((*buffer)[:0], len(data))
	present := (*buffer)[:len(data)]
	_, err := image.ReadAt(present, offset)
	if err != nil {
		ratelog.Warn("cannot read blocks of a volume, so the restore replaces them", "offset", offset, "error", err)
	}

	return blocks.Range{Offset: offset, Length: int64(len(data))}.Where(func(block blocks.Range) bool {
		return err != nil || !bytes.Equal(block.In(data, offset), block.In(present, offset))
	})
}

// writeDiffering gives a range of a device some data. Each block that it writes costs traffic, and space in the undo log.
func writeDiffering(device blockDevice, offset int64, data []byte) error {
	for _, run := range differingBlocks(device, offset, data) {
		if err := writeBlocks(device, run.Offset, run.In(data, offset)); err != nil {
			return err
		}
	}
	return nil
}

func writeBlocks(device blockDevice, offset int64, data []byte) error {
	if _, err := device.WriteAt(data, offset); err != nil {
		return fmt.Errorf("write the volume at byte %d: %w", offset, err)
	}
	return nil
}

// zeroOutside zeroes all blocks of a device except some. The undo log skips those that are zeros already.
func zeroOutside(device blockDevice, kept blocks.Set) error {
	var surplus blocks.Range
	zeroUpTo := func(next blocks.Range) (err error) {
		surplus.Length = next.Offset - surplus.Offset
		if surplus.Length > 0 {
			err = device.Zero(surplus.Offset, surplus.Length)
		}
		surplus.Offset = next.End()
		return err
	}

	for run := range kept.Runs() {
		if err := zeroUpTo(run); err != nil {
			return err
		}
	}
	return zeroUpTo(blocks.Range{Offset: blocks.ImageMax})
}

// stagedDisk is a verified disk image, stored as its differences from a snapshot.
type stagedDisk struct {
	file      *os.File   // has the differing blocks at their own offsets; nil if they do not fit
	differing blocks.Set // from the snapshot
	covered   blocks.Set // all blocks that are not zeros
	lost      blocks.Set // see blocks.Receiver

	size, differingBytes int64
}

// stagedImage reads a snapshot with the staged blocks in place of its own.
type stagedImage struct {
	*stagedDisk
	snapshot io.ReaderAt
}

func (s stagedImage) ReadAt(p []byte, offset int64) (int, error) {
	if n, err := s.snapshot.ReadAt(p, offset); err != nil {
		return n, err
	}

	for _, run := range (blocks.Range{Offset: offset, Length: int64(len(p))}).Where(s.differing.Has) {
		if _, err := s.file.ReadAt(run.In(p, offset), run.Offset); err != nil { // as when the file has been discarded
			return 0, err
		}
	}
	return len(p), nil
}

// receiver compares an image with a snapshot. It keeps the differing blocks for as long as fits reports true.
func (s *stagedDisk) receiver(snapshot io.ReaderAt, fits func() bool) blocks.Receiver {
	put := func(offset int64, data []byte) error {
		for _, run := range differingBlocks(snapshot, offset, data) {
			for _, added := range run.Where(s.differing.Lacks) { // an interrupted download repeats some blocks
				s.differing.Add(added)
				s.differingBytes += added.Length
			}
			if s.file == nil {
				continue
			}

			_, err := s.file.WriteAt(run.In(data, offset), run.Offset)
			if err != nil {
				ratelog.Warn("cannot keep the verified blocks, so the backup will be downloaded again", "error", err)
			}
			if err != nil || !fits() {
				s.discard() // the rest is still worth verifying
			}
		}
		return nil
	}
	return blocks.Receiver{Size: s.size, Present: stagedImage{s, snapshot}, Put: put, Lost: s.lost}
}

func (s *stagedDisk) discard() {
	if s.file != nil {
		s.file.Close()
		s.file = nil
	}
}

// apply gives a device the image. changed has the blocks that the workloads have written since the snapshot.
func (s *stagedDisk) apply(device blockDevice, snapshot io.ReaderAt, changed blocks.Set) error {
	buffer := make([]byte, blocks.SegmentSize)
	copyRun := func(from io.ReaderAt, run blocks.Range) error {
		if _, err := from.ReadAt(buffer[:run.Length], run.Offset); err != nil {
			return fmt.Errorf("read the prepared blocks at byte %d: %w", run.Offset, err)
		}
		return writeDiffering(device, run.Offset, buffer[:run.Length])
	}

	// The snapshot is read first, because it may have to give way to the other writes.
	isInSnapshot := func(block blocks.Range) bool { return s.covered.Has(block) && s.differing.Lacks(block) }
	for written := range changed.Runs() {
		for _, run := range written.Where(isInSnapshot) {
			if err := copyRun(snapshot, run); err != nil {
				return err
			}
		}
	}

	for run := range s.differing.Runs() {
		if err := copyRun(s.file, run); err != nil {
			return err
		}
	}
	return finishImage(device, s.covered, s.size)
}

// receiverFor writes an image to a device that is at least as large. The caller must zero the blocks that the image lacks.
func receiverFor(device blockDevice, lost blocks.Set) blocks.Receiver {
	put := func(offset int64, data []byte) error { return writeDiffering(device, offset, data) }
	return blocks.Receiver{Present: device, Put: put, Lost: lost}
}

// receiverForEmpty is like receiverFor, but reads only what it has written, so that an interrupted download can resume.
func receiverForEmpty(device blockDevice, lost blocks.Set) blocks.Receiver {
	present := writtenSegments{device, blocks.Set{}}
	put := func(offset int64, data []byte) error {
		present.written.Add(blocks.Range{Offset: offset, Length: int64(len(data))})
		return writeBlocks(device, offset, data)
	}
	return blocks.Receiver{Present: present, Put: put, Lost: lost}
}

var errNotWritten = errors.New("the segment has not been written")

// writtenSegments reads only the segments of a device that have written blocks.
type writtenSegments struct {
	device  io.ReaderAt
	written blocks.Set
}

func (w writtenSegments) ReadAt(p []byte, offset int64) (int, error) {
	if !w.written.Touches(offset) {
		return 0, errNotWritten
	}
	return w.device.ReadAt(p, offset)
}

// finishImage zeroes the blocks that an image lacks. The journal keeps its disk space even where it has only zeros, as after mkfs, so that
// deleting a file needs none on a full host.
func finishImage(device blockDevice, covered blocks.Set, size int64) error {
	block := make([]byte, blocks.Size)
	if _, err := device.ReadAt(block, 0); err != nil {
		return fmt.Errorf("read the restored superblock: %w", err)
	}

	journal := parseJournal(block, size)
	clear(block)
	for _, r := range journal {
		for first := (blocks.Range{Offset: r.Offset, Length: blocks.Size}); first.Offset < r.End(); {
			if covered.Lacks(first) {
				if _, err := device.WriteAt(block, first.Offset); err != nil {
					return fmt.Errorf("write the restored superblock: %w", err)
				}
				covered.Add(first)
			}
			first.Offset += holder.ExtentSize - first.Offset%holder.ExtentSize
		}
	}

	return zeroOutside(device, covered)
}

// parseJournal returns the place of ext4's journal, from s_jnl_blocks in the first block of an untrusted image. That field is a copy of
// the root of the journal's extent tree. A journal that does not fit in the root yields nothing.
func parseJournal(firstBlock []byte, size int64) (ranges []blocks.Range) {
	const rootOffset, extentMagic = 1024 + 0x10c, 0xf30a
	var root struct {
		Magic, Count, _, Depth uint16
		_                      uint32
		Extents                [4]struct {
			_         uint32
			Length, _ uint16
			Start     uint32
		}
	}

	_, err := binary.Decode(firstBlock[min(rootOffset, len(firstBlock)):], binary.LittleEndian, &root)
	if err != nil || root.Magic != extentMagic || root.Depth != 0 {
		return nil
	}

	for _, e := range root.Extents[:min(int(root.Count), len(root.Extents))] {
		if r := (blocks.Range{Offset: int64(e.Start) * blocks.Size, Length: int64(e.Length) * blocks.Size}); r.Fits(size) {
			ranges = append(ranges, r)
		}
	}
	return ranges
}
