package store

import (
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
)

const (
	tablePageSize  = 4096
	extentsPerPage = tablePageSize / 8
)

// extentTable holds, for each extent of the image, an index that is no lower than that of the last applied entry that
// changed it. Zero means that no entry has. A torn write of the table is harmless, because replay marks the extents
// again.
type extentTable struct {
	size    int64 // of an extent
	changed []uint64
	dirty   map[int64]bool // by page number
}

type tablePage struct {
	offset int64
	data   []byte
}

func (t *extentTable) load(file File, deviceSize int64) error {
	raw := make([]byte, (deviceSize+t.size-1)/t.size*8)
	if err := file.Read(raw, 0); err != nil {
		return fmt.Errorf("read extent table: %w", err)
	}
	for word := range slices.Chunk(raw, 8) {
		t.changed = append(t.changed, binary.LittleEndian.Uint64(word))
	}
	return nil
}

func (t *extentTable) get(extent int64) uint64 {
	if extent >= int64(len(t.changed)) {
		return 0
	}
	return t.changed[extent]
}

func (t *extentTable) mark(extent int64, index uint64) {
	if missing := extent + 1 - int64(len(t.changed)); missing > 0 {
		t.changed = append(t.changed, make([]uint64, missing)...)
	}
	t.changed[extent] = max(t.changed[extent], index)
	t.dirty[extent/extentsPerPage] = true
}

func (t *extentTable) takeDirty() (pages []tablePage) {
	for _, number := range slices.Sorted(maps.Keys(t.dirty)) {
		page := tablePage{offset: number * tablePageSize}
		for i := range int64(extentsPerPage) {
			page.data = binary.LittleEndian.AppendUint64(page.data, t.get(number*extentsPerPage+i))
		}
		pages = append(pages, page)
	}

	clear(t.dirty)
	return pages
}

// ReadImage reads from the image.
func (s *Store) ReadImage(p []byte, offset int64) error {
	if err := s.files.Image.Read(p, offset); err != nil {
		return fmt.Errorf("%w: read image: %w", ErrDamaged, err)
	}
	return nil
}

// WriteImage writes to the image on behalf of the committed entry with the given index.
func (s *Store) WriteImage(p []byte, offset int64, index uint64) error {
	for extent := range s.extentsOf(offset, int64(len(p))) {
		s.view.save(extent)
		s.extents.mark(extent, index)
	}
	if err := s.files.Image.Write(p, offset); err != nil {
		return fmt.Errorf("write image: %w", err)
	}
	return nil
}

// ZeroImage is like WriteImage with zeros. It skips extents that were never written, so that trimming a mostly empty
// file system adds nothing to a later copy.
func (s *Store) ZeroImage(offset, length int64, index uint64) error {
	size := s.extents.size
	for extent := range s.extentsOf(offset, length) {
		if s.extents.get(extent) == 0 {
			continue
		}

		s.view.save(extent)
		s.extents.mark(extent, index)
		start := max(offset, extent*size)
		end := min(offset+length, (extent+1)*size)
		if err := s.files.Image.Zero(start, end-start); err != nil {
			return fmt.Errorf("write image: %w", err)
		}
	}

	return nil
}

// NextChange returns the first extent at or after from that may have changed since an index, and the index of that
// change. The index is 0 if there is no such extent.
func (s *Store) NextChange(from int64, since uint64) (extent int64, index uint64) {
	for extent = from; extent < int64(len(s.extents.changed)); extent++ {
		index = s.extents.changed[extent]
		if index > since {
			return extent, index
		}
	}
	return 0, 0
}
