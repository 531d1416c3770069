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

	"google.golang.org/protobuf/encoding/protodelim"

	"colloid.net/ipc/volumepb"
)

// A stream is an image as volumepb.Blocks records. The records have each block at most once, in any order, and all other blocks
// are zeros. The last record has a checksum of the image's size and of all other records.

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
	checksum checksum
}

// NewWriter begins the stream of an image with size bytes.
func NewWriter(to io.Writer, size int64) *Writer {
	return &Writer{bufio.NewWriterSize(to, recordMax), newChecksum(size)}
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
			if _, err := protodelim.MarshalTo(w.output, record); err != nil {
				return fmt.Errorf("send blocks: %w", err)
			}
			record.Offset += recordMax
		}
	}
	return nil
}

// Lose announces that some blocks may be zeros or out of date. Only ReadSalvaged accepts such a stream.
func (w *Writer) Lose(r Range) error {
	w.checksum.addLoss(r)
	return w.send(&volumepb.Blocks{Offset: r.Offset, Lost: r.Length})
}

// Finish completes the stream.
func (w *Writer) Finish() error { return w.send(&volumepb.Blocks{Checksum: w.checksum.Sum(nil)}) }

// Abandon ends a stream that cannot be completed. fallback becomes DamageError.Fallback.
func (w *Writer) Abandon(fallback string) error { return w.send(&volumepb.Blocks{Fallback: fallback}) }

func (w *Writer) send(record *volumepb.Blocks) error {
	if _, err := protodelim.MarshalTo(w.output, record); err != nil {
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

// Read passes the records of an untrusted stream to visit, and returns the blocks that they cover. The image is verified only once
// Read has succeeded. An error is either that of visit or a *DamageError.
func Read(stream io.Reader, size int64, visit func(offset int64, data []byte) error) (Set, error) {
	return ReadSalvaged(stream, size, nil, visit)
}

// ReadSalvaged is like Read, but adds the blocks that the sender has lost to a set. If that is nil, a loss is an error.
func ReadSalvaged(stream io.Reader, size int64, lost Set, visit func(offset int64, data []byte) error) (Set, error) {
	input := bufio.NewReaderSize(stream, 2*recordMax)
	covered, sum := Set{}, newChecksum(size)

	for damage := (&DamageError{}); ; {
		record := &volumepb.Blocks{}
		err := volumepb.ReadDelimited(input, 2*recordMax, record)
		place := Range{record.Offset, int64(len(record.Data))}
		loss := Range{record.Offset, record.Lost}

		switch {
		case err == io.EOF:
			damage.Cause = io.ErrUnexpectedEOF
		case err != nil:
			damage.Cause = err
		case len(record.Checksum) > 0 && !bytes.Equal(record.Checksum, sum.Sum(nil)):
			damage.Cause = errors.New("the image does not match its checksum")
		case len(record.Checksum) > 0:
			return covered, nil
		case lost != nil && loss.Fits(min(size, ImageMax)):
			lost.Add(loss)
			sum.addLoss(loss)
			continue
		case loss.Length != 0:
			damage.Cause = fmt.Errorf("the blocks at byte %d are lost", loss.Offset)
		case place.Length == 0:
			damage.Fallback = record.Fallback
			continue
		case !place.Fits(min(size, ImageMax)) || len(place.Where(covered.Has)) > 0:
			damage.Cause = fmt.Errorf("the blocks at byte %d are repeated or lie outside the image", place.Offset)
		}
		if damage.Cause != nil {
			return nil, damage
		}

		covered.Add(place)
		sum.add(record.Offset, record.Data)
		if err := visit(record.Offset, record.Data); err != nil {
			return nil, err
		}
	}
}
