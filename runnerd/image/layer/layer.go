// Package layer sanitizes untrusted image layers before they are unpacked. Filter reads a plain or compressed layer and
// writes a new tar stream that cannot reach outside the target directory.
//
// Every header is rewritten, which rules out differences between tar parsers. Whiteouts are written last, in a form
// that overlayfs can represent. The blob digest and diff ID are known only at the end, so the consumer must discard its
// output if Filter fails.
//
// Memory use is at most 16 bytes per entry, plus the names of whiteouts.
package layer

import (
	"archive/tar"
	"bufio"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"fmt"
	"hash"
	"io"

	"github.com/klauspost/compress/zstd"
)

// Limits of one layer. The zero value of a field means its default.
type Limits struct {
	EntriesMax    int   // default 1,000,000
	BytesMax      int64 // total file content; default 10 GiB
	Ratio         int64 // maximum compression ratio; default 250
	RatioFree     int64 // 256 MiB: smaller layers are exempt from Ratio
	PathLengthMax int   // default 4096
	// CheckSpace, if not nil, is called every 16 MiB to check for free disk space.
	CheckSpace func() error
}

// Defaults of Limits.
const (
	entriesDefault   = 1_000_000
	bytesDefault     = 10 << 30
	ratioDefault     = 250
	ratioFreeDefault = 256 << 20
	pathDefault      = 4096
	componentMax     = 255
	spaceCheckBytes  = 16 << 20
	windowMax        = 128 << 20 // zstd window limit
	// headersMax limits the total bytes of headers and padding.
	headersMax = 8 << 30
)

func (l *Limits) complete() {
	if l.EntriesMax == 0 {
		l.EntriesMax = entriesDefault
	}
	if l.BytesMax == 0 {
		l.BytesMax = bytesDefault
	}
	if l.Ratio == 0 {
		l.Ratio = ratioDefault
	}
	if l.RatioFree == 0 {
		l.RatioFree = ratioFreeDefault
	}

	if l.PathLengthMax == 0 {
		l.PathLengthMax = pathDefault
	}
}

// Result describes a filtered layer.
type Result struct {
	Blob    [32]byte // digest of the input bytes
	Diff    [32]byte // digest of the uncompressed stream
	Entries int      // entries written
	Bytes   int64    // total file content
	// Whiteouts counts the whiteout entries, excluding opaque directory markers.
	Whiteouts int
	Skipped   int // entries dropped, such as device nodes
}

// Filter copies a sanitized layer from in to out. Errors name the offending entry.
func Filter(out io.Writer, in io.Reader, limits Limits) (Result, error) {
	limits.complete()
	compressed := &meter{in: in, hash: sha256.New()}
	plainReader, closeDecoder, err := decompress(compressed)
	if err != nil {
		return Result{}, err
	}
	defer closeDecoder()

	plain := &meter{in: plainReader, hash: sha256.New(), source: compressed, limits: &limits}
	f := &filter{limits: limits, tree: newTree(), out: tar.NewWriter(out)}
	if err := f.copy(tar.NewReader(plain)); err != nil {
		return f.result, err
	}

	// Both digests cover any trailing data.
	if _, err := io.Copy(io.Discard, plain); err != nil {
		return f.result, err
	}
	if _, err := io.Copy(io.Discard, compressed); err != nil {
		return f.result, err
	}

	f.result.Blob, f.result.Diff = [32]byte(compressed.hash.Sum(nil)), [32]byte(plain.hash.Sum(nil))
	return f.result, f.out.Close()
}

// decompress detects the compression from the magic bytes, ignoring the media type.
func decompress(in io.Reader) (io.Reader, func(), error) {
	buffered := bufio.NewReaderSize(in, 64<<10)
	magic, err := buffered.Peek(4)
	if err != nil {
		return nil, nil, fmt.Errorf("layer is empty or cannot be read: %w", err)
	}

	switch {
	case bytes.HasPrefix(magic, []byte{0x1f, 0x8b}):
		decoder, err := gzip.NewReader(buffered)
		if err != nil {
			return nil, nil, fmt.Errorf("layer is not a valid gzip: %w", err)
		}
		return decoder, func() {}, nil
	case bytes.Equal(magic, []byte{0x28, 0xb5, 0x2f, 0xfd}):
		decoder, err := zstd.NewReader(buffered, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(windowMax),
			zstd.WithDecoderLowmem(true))
		if err != nil {
			return nil, nil, fmt.Errorf("layer is not a valid zstd: %w", err)
		}
		return decoder, decoder.Close, nil
	}

	return buffered, func() {}, nil
}

// meter counts and hashes the bytes read. With limits, it also rejects decompression bombs.
type meter struct {
	in     io.Reader
	hash   hash.Hash
	bytes  int64
	source *meter // the compressed side
	limits *Limits
	asked  int64 // byte count at the last call to CheckSpace
}

func (m *meter) Read(p []byte) (int, error) {
	n, err := m.in.Read(p)
	m.hash.Write(p[:n])
	m.bytes += int64(n)
	if m.limits == nil {
		return n, err
	}
	if m.bytes > m.limits.RatioFree && m.bytes/m.limits.Ratio > m.source.bytes {
		return n, fmt.Errorf("layer expands by more than %d to 1: %d bytes from %d", m.limits.Ratio, m.bytes,
			m.source.bytes)
	}

	if m.bytes > m.limits.BytesMax+headersMax {
		return n, fmt.Errorf("layer expands to more than %d bytes", m.limits.BytesMax+headersMax)
	}

	if m.limits.CheckSpace != nil && m.bytes-m.asked > spaceCheckBytes {
		m.asked = m.bytes
		if err := m.limits.CheckSpace(); err != nil {
			return n, err
		}
	}

	return n, err
}
