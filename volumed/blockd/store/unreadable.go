package store

import (
	"cmp"
	"fmt"
	"slices"
	"sync/atomic"
)

// tolerantFile reads a page with a bad sector as zeros. Every file of a replica has checksums that zeros do not satisfy by
// accident, so an unreadable page is then handled like any other wrong data.
type tolerantFile struct {
	File
	probe    func() error // see Files.Probe
	pageSize int64

	unreadable atomic.Int64 // counts the reads of pages that returned zeros in their place
	hasCleared atomic.Bool  // a write has replaced such a page with zeros
}

func (files Files) tolerant(file File) *tolerantFile {
	return &tolerantFile{File: file, probe: files.Probe, pageSize: cmp.Or(files.PageSize, 4096)}
}

func evict(file File, offset, length int64) {
	if cached, ok := file.(cachedFile); ok {
		cached.Evict(offset, length)
	}
}

// Evict implements cachedFile.
func (f *tolerantFile) Evict(offset, length int64) { evict(f.File, offset, length) }

// Load implements cachedFile.
func (f *tolerantFile) Load(offset, length int64) {
	if cached, ok := f.File.(cachedFile); ok {
		cached.Load(offset, length)
	}
}

// Read fails only if the whole disk does.
func (f *tolerantFile) Read(p []byte, offset int64) error {
	if f.File.Read(p, offset) == nil {
		return nil
	}

	whole := span{offset, int64(len(p))}
	f.splitFolios(whole)
	for start := offset - offset%f.pageSize; start < offset+whole.length; start += f.pageSize {
		part := whole.intersect(span{start, f.pageSize})
		isBad, err := f.readPage(part.in(p, offset), part.offset)
		if err != nil {
			return err
		}
		if isBad {
			clear(part.in(p, offset))
			f.unreadable.Add(1)
		}
	}

	return nil
}

// splitFolios makes Linux cache a range in single pages. A bad sector fails every read of the folio that holds it.
func (f *tolerantFile) splitFolios(part span) {
	// The most that Linux caches as one piece is a huge page, but no more than 2,048 pages.
	largestFolio := min(f.pageSize/8, 2048) * f.pageSize
	start := part.offset - part.offset%largestFolio
	end := (part.offset + part.length + largestFolio - 1) / largestFolio * largestFolio
	f.Evict(start, end-start)
	f.Load(part.offset, part.length)
}

// readPage reads from one page. The page is bad only if it fails before and after the disk has delivered another. An
// outage of storage that all hosts share would otherwise make every replica give up the same data.
func (f *tolerantFile) readPage(p []byte, offset int64) (isBad bool, err error) {
	err = f.File.Read(p, offset)
	if err == nil || f.probe == nil {
		return false, err
	}
	if err := f.probe(); err != nil {
		return false, fmt.Errorf("the disk cannot be read: %w", err)
	}
	return f.File.Read(p, offset) != nil, nil
}

// Write also succeeds if it changes a part of a bad page. The rest of that page then holds zeros.
func (f *tolerantFile) Write(p []byte, offset int64) error {
	return f.change(span{offset, int64(len(p))}, func() error { return f.File.Write(p, offset) })
}

// Zero is like Write.
func (f *tolerantFile) Zero(offset, length int64) error {
	return f.change(span{offset, length}, func() error { return f.File.Zero(offset, length) })
}

// change repeats an operation that has failed because Linux could not read the rest of its first or last page. A write
// of a whole page reads nothing, and makes the disk replace the bad sector.
func (f *tolerantFile) change(part span, operation func() error) error {
	failure := operation()
	if failure == nil {
		return nil
	}

	var partial []int64
	for _, edge := range []int64{part.offset, part.offset + part.length} {
		if edge%f.pageSize != 0 {
			partial = append(partial, edge-edge%f.pageSize)
		}
	}
	if len(partial) == 0 {
		return failure
	}

	for _, page := range slices.Compact(partial) {
		if err := f.clearIfBad(page); err != nil {
			return err
		}
	}

	return operation()
}

func (f *tolerantFile) clearIfBad(page int64) error {
	f.splitFolios(span{page, f.pageSize})
	isBad, err := f.readPage(make([]byte, f.pageSize), page)
	if !isBad {
		return err
	}

	f.hasCleared.Store(true)
	return f.File.Write(make([]byte, f.pageSize), page)
}

// TakeCleared reports whether a write has met a bad page since the last call. The sectors that shared the page, or whose
// checksums did, then need a repair.
func (s *Store) TakeCleared() (hasCleared bool) {
	for _, file := range []File{s.image.data, s.image.checksums} {
		if file.(*tolerantFile).hasCleared.Swap(false) {
			hasCleared = true
		}
	}
	return hasCleared
}
