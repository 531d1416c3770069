package blocks

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"io"
	"slices"

	"colloid.net/ipc/volumepb"
)

// A stream is an image as volumepb.Blocks records. The records have each block at most once, in any order, and all other blocks
// are zeros. The last record has a checksum of the image's size and of all other records.
//
// The sender can first offer a segment by its hash. The receiver answers with one byte, and is not sent a segment that it has.

// recordMax limits the data of a record, in bytes.
const recordMax = 256 << 10

type checksum struct{ hash.Hash }

func newChecksum(size int64) checksum {
	c := checksum{sha256.New()}
	c.add(size, nil)
	return c
}

func (c checksum) add(offset int64, data []byte) {
	c.Write(binary.AppendVarint(binary.AppendVarint(nil, offset), int64(len(data))))
	c.Write(data)
}

func (c checksum) addLoss(r Range) {
	c.add(r.Offset, nil)
	c.add(r.Length, nil)
}

// Writer writes a stream.
type Writer struct {
	output   *bufio.Writer
	answers  io.Reader
	checksum checksum
}

// NewWriter begins the stream of an image with size bytes.
func NewWriter(receiver io.ReadWriter, size int64) *Writer {
	return &Writer{bufio.NewWriterSize(receiver, recordMax), receiver, newChecksum(size)}
}

// Put adds whole blocks. Without data, it only shows the reader that the sender is still at work.
func (w *Writer) Put(offset int64, data []byte) error {
	if len(data) == 0 {
		return w.send(&volumepb.Blocks{})
	}

	whole := Range{offset, int64(len(data))}
	for _, run := range whole.Where(func(block Range) bool { return !IsZero(block.In(data, offset)) }) {
		record := &volumepb.Blocks{Offset: run.Offset}
		for record.Data = range slices.Chunk(run.In(data, offset), recordMax) {
			w.checksum.add(record.Offset, record.Data)
			if err := volumepb.WriteDelimited(w.output, record); err != nil {
				return fmt.Errorf("send blocks: %w", err)
			}
			record.Offset += recordMax
		}
	}
	return nil
}

// Lose announces that some blocks may be zeros or out of date. See Receiver.Lost.
func (w *Writer) Lose(r Range) error {
	w.checksum.addLoss(r)
	return w.send(&volumepb.Blocks{Offset: r.Offset, Lost: r.Length})
}

// Finish completes the stream.
func (w *Writer) Finish() error { return w.send(&volumepb.Blocks{Checksum: w.checksum.Sum(nil)}) }

// Abandon ends a stream that cannot be completed. fallback becomes DamageError.Fallback.
func (w *Writer) Abandon(fallback string) error { return w.send(&volumepb.Blocks{Fallback: fallback}) }

func (w *Writer) send(record *volumepb.Blocks) error {
	if err := volumepb.WriteDelimited(w.output, record); err != nil {
		return fmt.Errorf("send a record of the disk image: %w", err)
	}
	return w.output.Flush()
}

// DamageError reports a stream that is incomplete or invalid.
type DamageError struct {
	Cause    error
	Fallback string // the ID of the newest earlier backup that does not need the damaged piece, or empty
}

// Error implements error.
func (e *DamageError) Error() string {
	return fmt.Sprintf("the backup is damaged or unreadable: %v", e.Cause)
}

// Receiver reads the stream of an image.
type Receiver struct {
	Size int64 // of the image
	// Present has the data that need not be sent again.
	Present io.ReaderAt
	// Put takes the blocks that arrive. It must not keep data.
	Put func(offset int64, data []byte) error
	// Skip may be nil. It is told the number of bytes whenever Present has a segment of the image.
	Skip func(bytes int64)
	// Lost gets the blocks that the sender has lost. If it is nil, a loss is an error.
	Lost Set

	covered  Set
	checksum checksum
	segment  []byte
}

// Read reads an untrusted stream, and returns the blocks that it has passed to Put or found in Present. All other blocks of the image
// are zeros. The image is verified only once Read has succeeded. An error is either that of Put or a *DamageError.
func (r Receiver) Read(sender io.ReadWriter) (Set, error) {
	input := bufio.NewReaderSize(sender, 2*recordMax)
	r.covered = Set{}
	r.checksum = newChecksum(r.Size)

	var data []byte
	for damage := (&DamageError{}); ; {
		record, err := volumepb.ReadBlocks(input, 2*recordMax, &data)
		place := Range{record.Offset, int64(len(record.Data))}
		loss := Range{record.Offset, record.Lost}

		switch {
		case err == io.EOF:
			damage.Cause = io.ErrUnexpectedEOF
		case err != nil:
			damage.Cause = err
		case len(record.Checksum) > 0 && !bytes.Equal(record.Checksum, r.checksum.Sum(nil)):
			damage.Cause = errors.New("the image does not match its checksum")
		case len(record.Checksum) > 0:
			return r.covered, nil
		case len(record.Offer) > 0:
			damage.Cause = r.answer(record, sender)
		case r.Lost != nil && loss.Fits(min(r.Size, ImageMax)):
			r.Lost.Add(loss)
			r.checksum.addLoss(loss)
		case loss.Length != 0:
			damage.Cause = fmt.Errorf("the blocks at byte %d are lost", loss.Offset)
		case place.Length == 0:
			damage.Fallback = record.Fallback
		case !place.Fits(min(r.Size, ImageMax)) || len(place.Where(r.covered.Has)) > 0:
			damage.Cause = fmt.Errorf("the blocks at byte %d are repeated or lie outside the image", place.Offset)
		default:
			r.covered.Add(place)
			r.checksum.add(record.Offset, record.Data)
			if err := r.Put(record.Offset, record.Data); err != nil {
				return nil, err
			}
		}

		if damage.Cause != nil {
			return nil, damage
		}
	}
}
