package filesnapshot

import (
	"archive/tar"
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/disk"
)

// ErrDamagedChain reports a chain that is unreadable, or whose data does not match the hashes of its snapshots.
var ErrDamagedChain = errors.New("the backup is damaged or unreadable")

// ReadChain rebuilds the snapshots of an untrusted chain, one after another, until one has the wanted content. store must be
// empty, and afterwards has exactly the chunks of last.
//
// last is the last snapshot that was intact, or nil, even if there is an error.
func ReadChain(ctx context.Context, r io.Reader, store *cas.Store, content cas.Hash, progress func(bytes int)) (last *Snapshot, err error) {
	c := &chainReader{ctx: ctx, input: bufio.NewReaderSize(r, 2*cas.ChunkMax), store: store, progress: progress,
		stored: map[cas.Hash]bool{}}
	for last == nil || last.Content() != content {
		next, err := c.readSnapshot(last)
		isLocal := disk.IsFull(err) || errors.As(err, new(*fs.PathError)) || ctx.Err() != nil
		switch {
		case err == nil:
			last = next
		case isLocal:
			return last, err
		default:
			return last, fmt.Errorf("%w: %w", ErrDamagedChain, err)
		}
	}

	return last, nil
}

// TakeUnrelated stores a tree that nothing writes to, as a snapshot that belongs to no history.
func (s *Scanner) TakeUnrelated(ctx context.Context) (*Snapshot, error) {
	c, err := s.Take(ctx, nil)
	if err != nil {
		return nil, err
	}

	raw, err := proto.Marshal(&volumepb.Header{Time: c.Time.UnixNano(), Bytes: c.Bytes, Files: c.Files, Manifest: c.Manifest,
		Lineage: []*volumepb.Span{{}}, Used: true})
	if err != nil {
		return nil, fmt.Errorf("encode the snapshot's header: %w", err)
	}
	return ParseHeader(raw)
}

type chainReader struct {
	ctx      context.Context
	input    *bufio.Reader
	store    *cas.Store
	progress func(int)
	stored   map[cas.Hash]bool

	loaded  cas.Hash // the chunk in source
	source  []byte
	buffer  cas.Buffer
	chunk   []byte // being assembled
	archive []byte // the unread part of a record
}

func (c *chainReader) next() (*volumepb.Delta, error) {
	if err := c.ctx.Err(); err != nil {
		return nil, err
	}

	record := &volumepb.Delta{}
	err := volumepb.ReadDelimited(c.input, volumepb.MessageMax, record)
	if err == io.EOF {
		return nil, io.ErrUnexpectedEOF
	}
	return record, err
}

func (c *chainReader) readSnapshot(previous *Snapshot) (*Snapshot, error) {
	record, err := c.next()
	if err != nil {
		return nil, err
	}

	s, err := ParseHeader(record.Header)
	if err != nil {
		return nil, err
	}

	var base cas.Hash
	if previous != nil {
		base = previous.Content()
	}
	if cas.HashOf(record.Base) != base {
		return nil, errors.New("an incremental backup is missing")
	}

	if err := c.readChunks(); err != nil {
		return nil, err
	}
	if previous == nil {
		if err := c.readArchive(s); err != nil {
			return nil, err
		}
	}

	return s, c.keepOnly(s)
}

// readChunks stores the chunks up to the next end.
func (c *chainReader) readChunks() error {
	for {
		record, err := c.next()
		if err != nil {
			return err
		}
		if record.End {
			return c.store.Flush()
		}

		c.chunk = c.chunk[:0]
		for _, part := range record.Parts {
			if err := c.appendPart(part); err != nil {
				return err
			}
		}

		if err := c.put(c.chunk); err != nil {
			return err
		}
	}
}

func (c *chainReader) appendPart(part *volumepb.Part) (err error) {
	start, end := int64(part.Offset), int64(part.Offset)+int64(part.Length)
	if int64(len(c.chunk)+len(part.Data))+end-start > cas.ChunkMax {
		return errors.New("a chunk is too large")
	}

	c.chunk = append(c.chunk, part.Data...)
	if part.Length == 0 {
		return nil
	}

	if h := cas.HashOf(part.Chunk); h != c.loaded {
		c.loaded = h
		c.source, err = c.store.Get(h, &c.buffer)
		if err != nil {
			return err
		}
	}
	if end > int64(len(c.source)) {
		return errors.New("a range is outside its chunk")
	}

	c.chunk = append(c.chunk, c.source[start:end]...)
	return nil
}

func (c *chainReader) put(data []byte) error {
	h, err := c.store.Put(data)
	c.stored[h] = true
	c.progress(len(data))
	return err
}

// Read returns the bytes of the archive, up to the next end.
func (c *chainReader) Read(p []byte) (int, error) {
	for len(c.archive) == 0 {
		record, err := c.next()
		if err != nil {
			return 0, err
		}
		if record.End {
			return 0, io.EOF
		}
		c.archive = record.Archive
	}

	n := copy(p, c.archive)
	c.archive = c.archive[n:]
	return n, nil
}

// readArchive cuts the files of a snapshot's archive into the chunks that its manifest lists.
func (c *chainReader) readArchive(s *Snapshot) error {
	data := make([]byte, cas.ChunkMax)
	omitted := newOmissions()
	err := s.Walk(c.store, func(e *volumepb.Entry) error {
		if omitted.skipsStored(e) {
			return nil // the index has its chunks
		}

		// Package tar reads only the header and the map of holes. It would return every hole as zeros, which can take hours.
		_, err := tar.NewReader(c).Next()
		if err == nil && kind(e) == unix.S_IFREG {
			err = c.readFile(e.Extents, data)
		}
		if err != nil {
			return fmt.Errorf("%.200q in the archive: %w", e.Path, err)
		}
		return nil
	})
	if err != nil {
		return err
	}

	if _, err := io.Copy(io.Discard, c); err != nil {
		return fmt.Errorf("read the end of the archive: %w", err)
	}
	return c.store.Flush()
}

// readFile reads the stored regions of a file, and the padding that follows them.
func (c *chainReader) readFile(extents Extents, buffer []byte) error {
	size, _ := extents.size()
	regions := storedRegions(extents.regions(), size)
	stored := lengthOf(regions)

	var before, passed int64 // the bytes of the archive that precede regions[0], and those that have been read
	for e := range extents.all {
		if e.hole() {
			continue
		}

		for len(regions) > 1 && regions[0].end() <= e.offset {
			before += regions[0].length
			regions = regions[1:]
		}

		position := before + e.offset - regions[0].offset
		if _, err := io.CopyN(io.Discard, c, position-passed); err != nil {
			return fmt.Errorf("skip a hole in the archive: %w", err)
		}
		if _, err := io.ReadFull(c, buffer[:e.length]); err != nil {
			return fmt.Errorf("read a file from the archive: %w", err)
		}
		passed = position + e.length

		if err := cmp.Or(c.put(buffer[:e.length]), c.ctx.Err()); err != nil {
			return err
		}
	}

	padding := -stored & (tarBlock - 1)
	_, err := io.CopyN(io.Discard, c, stored+padding-passed)
	if err != nil {
		return fmt.Errorf("read the end of a file from the archive: %w", err)
	}
	return nil
}

// keepOnly fails unless all chunks of a snapshot have arrived, and deletes the others. The store names each chunk by the
// hash of what has arrived, so this verifies the data.
func (c *chainReader) keepOnly(s *Snapshot) error {
	needed := map[cas.Hash]bool{}
	for h := range Extents(s.Manifest).Chunks() {
		needed[h] = true
	}

	err := s.Walk(c.store, func(e *volumepb.Entry) error {
		for h := range Extents(e.Extents).Chunks() {
			if !c.stored[h] {
				return fmt.Errorf("%.200q does not match its hashes", e.Path)
			}
			needed[h] = true
		}
		return nil
	})
	if err != nil {
		return err
	}

	for h := range c.stored {
		if needed[h] {
			continue
		}
		if err := os.Remove(c.store.Path(h)); err != nil {
			return err
		}
	}

	c.stored = needed
	return nil
}
