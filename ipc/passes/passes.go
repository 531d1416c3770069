// Package passes encodes the two streams of a pass, which brings a hidden tree on a volume's owner up to date with a directory.
//
// The owner sends the index of its tree: a File for each entry, with a Hash for each block that has data, and an End. The sender
// merges its walk with that index, and sends the changes: a Delete for each entry that the walk lacks, a File for each that may
// differ, with a Block for each block that does, and an End. Both streams are in the order of [Compare].
//
// The owner sends a piece of the index only in answer to a More. The sender can therefore always take what arrives, however long
// one file keeps it busy, and neither side holds the index in memory.
package passes

import (
	"bufio"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"google.golang.org/protobuf/proto"

	"colloid.net/ipc/volumepb"
)

const (
	// BlockSize is the unit in which files are compared, in bytes. Only a file's last block is shorter.
	BlockSize = 64 << 10
	// PieceSize is the most bytes of the index that answer one More.
	PieceSize = 256 << 10

	numberMax      = 1 << 50
	entryMax       = 1 << 20 // bytes
	entryFieldsMax = 4096    // decoding a repeated field takes many times its size
	fingerprintMax = 64
	bufferSize     = 256 << 10
)

// Kind is the type of a Record.
type Kind byte

const (
	None   Kind = iota // no record could be read
	File               // Number is the size of the content. Data is a Version, followed by a volumepb.Entry
	Hash               // Data is the SHA-256 of the block at the offset Number
	Block              // Data is the block at the offset Number, or empty for zeros
	Delete             // Data is a path
	More               // asks for the next piece of the index
	End                // after the changes of a last pass, Data is the fingerprint of the directory
)

// Version identifies one state of one entry on the sender's machine. The zero value means that it is unknown, and equals no other.
type Version = [16]byte

// A Record is one element of a stream. It is encoded as its kind, its number and the length of its data as varints, and the data.
type Record struct {
	Kind   Kind
	Number int64
	Data   []byte
}

// FileRecord returns the record for an entry whose content has size bytes.
func FileRecord(e *volumepb.Entry, size int64, v Version) (Record, error) {
	data, err := proto.MarshalOptions{}.MarshalAppend(v[:], e)
	if err == nil && (len(data) > entryMax || len(e.Xattrs) > entryFieldsMax/2) {
		err = errors.New("it has too many extended attributes")
	}
	return Record{File, size, data}, err
}

// Version returns the version in a record of the kind File.
func (r Record) Version() Version { return Version(r.Data) }

// Append returns an encoded record after some bytes.
func (r Record) Append(to []byte) []byte {
	to = append(to, byte(r.Kind))
	to = binary.AppendUvarint(to, uint64(r.Number))
	to = binary.AppendUvarint(to, uint64(len(r.Data)))
	return append(to, r.Data...)
}

// Writer encodes records.
type Writer struct {
	buffer  *bufio.Writer
	encoded []byte
	// Written is the length of the stream so far, in bytes.
	Written int64
}

// NewWriter returns a Writer that buffers its output.
func NewWriter(w io.Writer) *Writer { return &Writer{buffer: bufio.NewWriterSize(w, bufferSize)} }

// Write adds a record to the stream.
func (w *Writer) Write(r Record) error {
	w.encoded = r.Append(w.encoded[:0])
	w.Written += int64(len(w.encoded))
	_, err := w.buffer.Write(w.encoded)
	return err
}

// Flush writes the buffered records.
func (w *Writer) Flush() error { return w.buffer.Flush() }

// Reader decodes records from an untrusted source. It checks each by itself, and leaves their order and their paths to the caller.
type Reader struct {
	// Record is the current one. Its data is valid until the next is read.
	Record
	// Entry is set if the record is a File.
	Entry *volumepb.Entry
	// Err says why the record's kind is None.
	Err error

	input *bufio.Reader
}

// NewReader returns a Reader that has read nothing yet.
func NewReader(r io.Reader) *Reader { return &Reader{input: bufio.NewReaderSize(r, BlockSize)} }

// Next reads a record. It does nothing after an End or an error.
func (r *Reader) Next() {
	if r.Err != nil || r.Kind == End {
		return
	}

	r.Entry = nil
	r.Err = r.readRecord()
	if r.Err == io.EOF {
		r.Err = io.ErrUnexpectedEOF
	}
	if r.Err != nil {
		r.Record, r.Entry = Record{}, nil
	}
}

func (r *Reader) readRecord() error {
	kind, err := r.input.ReadByte()
	if err != nil {
		return err
	}
	number, err := binary.ReadUvarint(r.input)
	if err != nil {
		return err
	}
	length, err := binary.ReadUvarint(r.input)
	if err != nil {
		return err
	}
	if !isValid(Kind(kind), number, length) {
		return fmt.Errorf("invalid record of kind %d, with the number %d and %d bytes", kind, number, length)
	}

	r.Record = Record{Kind(kind), int64(number), slices.Grow(r.Data[:0], int(length))[:length]}
	if _, err := io.ReadFull(r.input, r.Data); err != nil || r.Kind != File {
		return err
	}

	encoded := r.Data[len(Version{}):]
	if volumepb.CountFields(encoded) > entryFieldsMax {
		return errors.New("an entry has too many fields")
	}
	r.Entry = new(volumepb.Entry)
	return proto.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(encoded, r.Entry)
}

func isValid(kind Kind, number, length uint64) bool {
	isOffset := number < numberMax && number%BlockSize == 0
	switch kind {
	case File:
		return number <= numberMax && length >= uint64(len(Version{})) && length <= entryMax
	case Hash:
		return isOffset && length == sha256.Size
	case Block:
		return isOffset && length <= BlockSize
	case Delete:
		return number == 0 && length <= entryMax
	case More:
		return number == 0 && length == 0
	case End:
		return number == 0 && length <= fingerprintMax
	}
	return false
}

// IsBefore reports whether the record is a File that comes before a path. All come before nil.
func (r *Reader) IsBefore(path []byte) bool {
	return r.Kind == File && (path == nil || Compare(r.Entry.Path, path) < 0)
}

// IsAt reports whether the record is the File with a path.
func (r *Reader) IsAt(path []byte) bool { return r.Kind == File && slices.Equal(r.Entry.Path, path) }

// NextFile moves past the current record of an index and the hashes that follow it.
func (r *Reader) NextFile() {
	r.Next()
	for r.Kind == Hash {
		r.Next()
	}
}

// Compare orders paths as a walk does that visits each directory before its entries, and those by their names' bytes.
func Compare(a, b []byte) int {
	for i := range min(len(a), len(b)) {
		switch {
		case a[i] == b[i]:
		case a[i] == '/':
			return -1
		case b[i] == '/':
			return 1
		default:
			return cmp.Compare(a[i], b[i])
		}
	}
	return cmp.Compare(len(a), len(b))
}

var zeros [BlockSize]byte

// IsZero reports whether a block has only zeros. Such a block is stored as a hole, and has no Hash.
func IsZero(block []byte) bool { return string(block) == string(zeros[:len(block)]) }
