package filesnapshot

import (
	"bufio"
	"hash/maphash"
	"io"
	"sort"

	"google.golang.org/protobuf/encoding/protodelim"

	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
)

// A difference holds the chunks of a snapshot that its base lacks. A chunk is about 64 KiB, of which a database has usually
// changed one page, so each is described as ranges of the chunks that it replaces and the bytes in between.

const (
	// fileBlock is the unit in which the versions of a file are compared, at equal offsets within a block.
	fileBlock = 512
	// manifestBlock is the unit for manifests. Their entries shift, so they are compared at every offset.
	manifestBlock = 32
	// dictionaryMax bounds the memory for the chunks that a chunk is compared with, in bytes.
	dictionaryMax = 32 << 20
)

// WriteIndex writes the records that begin a chain. The archive from Export has to follow them; see volumepb.Delta.
// The records have all that the archive omits, so the chain is complete.
func (s *Snapshot) WriteIndex(store *cas.Store, w io.Writer) error {
	d := newDiffer(store, w)
	d.write(&volumepb.Delta{Header: s.Raw})
	d.writeManifest(s.Manifest, nil)

	omitted := newOmissions()
	err := s.Walk(store, func(e *volumepb.Entry) error {
		if omitted.skipsStored(e) {
			d.writeFile(e.Extents, nil)
		}
		return d.err
	})
	if err != nil {
		return err
	}

	return d.finish()
}

// WriteDifference writes the records that continue a chain whose last snapshot has the content of base.
func (s *Snapshot) WriteDifference(store *cas.Store, base *Snapshot, w io.Writer) error {
	d := newDiffer(store, w)
	for h := range Extents(base.Manifest).Chunks() {
		d.known[h] = true
	}

	files := map[string]Extents{}
	err := base.Walk(store, func(e *volumepb.Entry) error {
		files[string(e.Path)] = e.Extents
		for h := range Extents(e.Extents).Chunks() {
			d.known[h] = true
		}
		return nil
	})
	if err != nil {
		return err
	}

	content := base.Content()
	d.write(&volumepb.Delta{Header: s.Raw, Base: content[:]})
	d.writeManifest(s.Manifest, base.Manifest)
	err = s.Walk(store, func(e *volumepb.Entry) error {
		d.writeFile(e.Extents, files[string(e.Path)])
		return d.err
	})
	if err != nil {
		return err
	}

	return d.finish()
}

// differ writes the records of one snapshot. It does nothing after its first error.
type differ struct {
	store  *cas.Store
	output *bufio.Writer
	known  map[cas.Hash]bool // the chunks that the reader has
	buffer cas.Buffer
	err    error
}

func newDiffer(store *cas.Store, w io.Writer) *differ {
	return &differ{store: store, output: bufio.NewWriterSize(w, cas.ChunkMax), known: map[cas.Hash]bool{}}
}

func (d *differ) write(record *volumepb.Delta) {
	if d.err == nil {
		_, d.err = protodelim.MarshalTo(d.output, record)
	}
}

func (d *differ) finish() error {
	d.write(&volumepb.Delta{End: true})
	if d.err != nil {
		return d.err
	}
	return d.output.Flush()
}

func (d *differ) lacks(e extent) bool { return d.err == nil && !e.hole() && !d.known[e.hash] }

func (d *differ) writeManifest(manifest, old Extents) {
	kept := cas.Marks{}
	for h := range manifest.Chunks() {
		kept.Add(h)
	}

	replaced := newDictionary(manifestBlock, 1)
	for e := range old.all {
		if !kept.Has(e.hash) {
			replaced.add(d.store, e, &d.buffer)
		}
	}

	for e := range manifest.all {
		if d.lacks(e) {
			d.writeChunk(e, replaced)
		}
	}
}

func (d *differ) writeFile(extents, old Extents) {
	var before []extent
	for e := range extents.all {
		if !d.lacks(e) {
			continue
		}
		if before == nil {
			for o := range old.all {
				before = append(before, o)
			}
		}

		replaced := newDictionary(fileBlock, fileBlock)
		i := sort.Search(len(before), func(i int) bool { return before[i].offset+before[i].length > e.offset })
		for ; i < len(before) && before[i].offset < e.offset+e.length; i++ {
			replaced.add(d.store, before[i], &d.buffer)
		}
		d.writeChunk(e, replaced)
	}
}

func (d *differ) writeChunk(e extent, replaced *dictionary) {
	data, err := e.load(d.store, &d.buffer)
	if err != nil {
		d.err = err
		return
	}

	d.known[e.hash] = true
	d.write(&volumepb.Delta{Parts: replaced.describe(data, e.offset)})
}

// dictionary finds bytes in some chunks.
type dictionary struct {
	block  int // the length of the shortest match
	stride int // a match begins at a multiple of this in its file
	seed   maphash.Seed
	places map[uint64]location // by the hash of a block
	bytes  int
}

// location is a position in a chunk.
type location struct {
	hash   *cas.Hash
	data   []byte
	offset int
}

func newDictionary(block, stride int) *dictionary {
	return &dictionary{block: block, stride: stride, seed: maphash.MakeSeed(), places: map[uint64]location{}}
}

// padding returns the distance from an offset to the next multiple of unit.
func padding(offset int64, unit int) int { return (unit - int(offset%int64(unit))) % unit }

// add leaves out a chunk that is unreadable or does not fit. That only makes the difference larger.
func (t *dictionary) add(store *cas.Store, e extent, buffer *cas.Buffer) {
	if e.hole() || t.bytes > dictionaryMax {
		return
	}
	loaded, err := e.load(store, buffer)
	if err != nil {
		return
	}

	// Of equal blocks, the first is entered last, because it allows the longest match.
	data := append([]byte(nil), loaded...)
	first := padding(e.offset, t.block)
	for n := (len(data)-first)/t.block - 1; n >= 0; n-- {
		at := first + n*t.block
		t.places[maphash.Bytes(t.seed, data[at:at+t.block])] = location{&e.hash, data, at}
		t.bytes += t.block + 64 // the map's share
	}
}

// describe returns the parts of a chunk that begins at an offset of its file.
func (t *dictionary) describe(data []byte, offset int64) (parts []*volumepb.Part) {
	var done int // the bytes that parts cover
	for at := padding(offset, t.stride); at+t.block <= len(data) && len(t.places) > 0; {
		old := t.places[maphash.Bytes(t.seed, data[at:at+t.block])]
		length := commonPrefix(data[at:], old.data[old.offset:])
		if length < t.block {
			at += t.stride
			continue
		}

		for at > done && old.offset > 0 && data[at-1] == old.data[old.offset-1] {
			at--
			old.offset--
			length++
		}

		parts = append(parts, &volumepb.Part{Data: data[done:at], Chunk: old.hash[:], Offset: uint32(old.offset), Length: uint32(length)})
		done = at + length
		at = done + padding(offset+int64(done), t.stride)
	}

	return append(parts, &volumepb.Part{Data: data[done:]})
}

func commonPrefix(a, b []byte) (n int) {
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return n
}
