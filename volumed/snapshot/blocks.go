package snapshot

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sort"

	"golang.org/x/sys/unix"

	"colloid.net/volumed/cas"
	"colloid.net/volumed/holder"
)

// BlockCache lets the snapshot of a synchronous volume skip the chunks that have not changed since the previous one.
//
// In the image of a running file system, a file's times can be older or newer than its content. So the cache relies on the
// device instead: a chunk is unchanged if it lies on the same blocks as before, and their extents have the same versions.
type BlockCache struct {
	versions *holder.Versions
	known    cachedChunks // from the previous snapshot
	next     []cachedChunk
}

// place is a hash of the blocks and versions that a chunk was read from. The zero place is unknown.
type place [16]byte

type cachedChunk struct {
	inode          uint64
	offset, length int64
	hash           cas.Hash
	place          place
}

func (c cachedChunk) compare(other cachedChunk) int {
	return cmp.Or(cmp.Compare(c.inode, other.inode), cmp.Compare(c.offset, other.offset))
}

// cachedChunks is the encoding of chunks, ordered by inode and offset.
type cachedChunks []byte

const cachedChunkSize = 20 + cas.HashSize + len(place{})

func (list cachedChunks) add(c cachedChunk) cachedChunks {
	list = binary.LittleEndian.AppendUint64(list, c.inode)
	list = binary.LittleEndian.AppendUint64(list, uint64(c.offset))
	list = binary.LittleEndian.AppendUint32(list, uint32(c.length))
	list = append(list, c.hash[:]...)
	return append(list, c.place[:]...)
}

func (list cachedChunks) at(i int) cachedChunk {
	raw := list[i*cachedChunkSize:]
	return cachedChunk{
		inode:  binary.LittleEndian.Uint64(raw),
		offset: int64(binary.LittleEndian.Uint64(raw[8:])),
		length: int64(binary.LittleEndian.Uint32(raw[16:])),
		hash:   cas.Hash(raw[20:]),
		place:  place(raw[20+cas.HashSize:]),
	}
}

// from returns the first chunk of a file that starts at or after an offset.
func (list cachedChunks) from(inode uint64, offset int64) (c cachedChunk, ok bool) {
	wanted := cachedChunk{inode: inode, offset: offset}
	count := len(list) / cachedChunkSize
	i := sort.Search(count, func(i int) bool { return list.at(i).compare(wanted) >= 0 })
	if i == count {
		return c, false
	}

	c = list.at(i)
	return c, c.inode == inode && c.length > 0 && c.length <= cas.ChunkMax
}

// NewBlockCache returns the cache for one snapshot of a view. saved is the result of an earlier Encode. If that is missing
// or damaged, the snapshot reads everything.
func NewBlockCache(versions *holder.Versions, saved []byte) *BlockCache {
	b := &BlockCache{versions: versions}
	end := len(saved) - cas.HashSize
	if end > 0 && cas.Sum(saved[:end]) == cas.Hash(saved[end:]) {
		b.known = saved[:end]
	}
	return b
}

// Encode returns the chunks of the snapshot that has been taken. The caller must have confirmed that its reads were correct.
func (b *BlockCache) Encode() []byte {
	slices.SortFunc(b.next, cachedChunk.compare)
	list := make(cachedChunks, 0, len(b.next)*cachedChunkSize+cas.HashSize)
	for _, c := range b.next {
		list = list.add(c)
	}

	sum := cas.Sum(list)
	return append(list, sum[:]...)
}

// mappedFile is a file in a view.
type mappedFile struct {
	*os.File
	cache    *BlockCache
	inode    uint64
	mappings []mapping
}

// placeOf returns the present place of a chunk, in a range of data that ends at dataEnd.
func (f *mappedFile) placeOf(c cachedChunk, dataEnd int64) place {
	versions := f.cache.versions
	end := c.offset + c.length
	key := binary.AppendUvarint(nil, versions.Epoch)
	key = binary.AppendVarint(key, int64(cmp.Compare(end, dataEnd))) // a last chunk is cut anew when the file grows

	i := sort.Search(len(f.mappings), func(i int) bool { return f.mappings[i].end() > c.offset })
	for offset := c.offset; offset < end; i++ {
		if i == len(f.mappings) {
			return place{}
		}

		m := f.mappings[i]
		length := min(end, m.end()) - offset
		physical := m.physical + offset - m.logical
		first, last := physical/holder.ExtentSize, (physical+length-1)/holder.ExtentSize

		isPlain := m.logical <= offset && m.flags&^(fiemapLast|fiemapUnwritten) == 0
		isOnDevice := physical >= 0 && length > 0 && last < int64(len(versions.Extents))
		if !isPlain || !isOnDevice || slices.Contains(versions.Extents[first:last+1], holder.UnknownVersion) {
			return place{}
		}

		key = binary.AppendVarint(key, physical)
		key = binary.AppendVarint(key, length)
		key = binary.AppendUvarint(key, uint64(m.flags&fiemapUnwritten))
		for _, version := range versions.Extents[first : last+1] {
			key = binary.AppendUvarint(key, version)
		}

		offset += length
	}

	sum := cas.Sum(key)
	return place(sum[:])
}

func (f *mappedFile) isUnchanged(c cachedChunk, dataEnd int64) bool {
	return c.place != place{} && c.place == f.placeOf(c, dataEnd)
}

func (p *pass) mapFile(file *os.File, stat *unix.Stat_t) *mappedFile {
	return &mappedFile{File: file, cache: p.Blocks, inode: stat.Ino, mappings: mappingsOf(file)}
}

// chunkChanges is like chunkFile, but reads only the chunks that the cache does not have.
func (p *pass) chunkChanges(ctx context.Context, file *os.File, stat *unix.Stat_t) (extents Extents, err error) {
	f := p.mapFile(file, stat)
	var end int64
	err = dataRanges(file, stat.Size, func(offset, length int64) (err error) {
		extents = extents.add(offset-end, cas.Hash{})
		end = offset + length
		extents, err = p.chunkRange(ctx, extents, f, offset, end)
		return err
	})
	return bytes.Clone(extents.add(stat.Size-end, cas.Hash{})), err
}

// chunksBeforeReadahead is the number of consecutive changed chunks after which more are likely to follow.
const chunksBeforeReadahead = 32

func (p *pass) chunkRange(ctx context.Context, extents Extents, f *mappedFile, offset, end int64) (_ Extents, err error) {
	var streak int // chunks that were read since the last cached one
	for offset < end && ctx.Err() == nil {
		c, ok := f.cache.known.from(f.inode, offset)
		if ok && c.offset == offset && f.isUnchanged(c, end) && p.store.Has(c.hash) {
			streak = 0
		} else {
			c, err = p.readChunk(f, offset, end, streak)
			if err != nil {
				return nil, err
			}
			streak++
		}

		f.cache.next = append(f.cache.next, c)
		extents = extents.add(c.length, c.hash)
		offset += c.length
		p.Progress(int(c.length))
	}

	return extents, ctx.Err()
}

// readChunk stores the chunk at an offset. The chunker has just returned the streak chunks before it.
func (p *pass) readChunk(f *mappedFile, offset, end int64, streak int) (c cachedChunk, err error) {
	switch streak {
	case 0:
		p.chunker.Reset(io.NewSectionReader(f, offset, end-offset))
		_ = unix.Fadvise(fd(f.File), 0, 0, unix.FADV_RANDOM) // only a hint
	case chunksBeforeReadahead:
		_ = unix.Fadvise(fd(f.File), 0, 0, unix.FADV_NORMAL)
	}

	data, err := p.chunker.Next()
	if err != nil && err != io.EOF {
		return c, err
	}

	c = cachedChunk{inode: f.inode, offset: offset, length: int64(len(data))}
	c.place = f.placeOf(c, end)
	c.hash, err = p.store.Put(data)
	return c, err
}

// ErrStale reports that a file differs from a snapshot, although the device has recorded no write to it.
var ErrStale = errors.New("the file differs from the last snapshot, although nothing has written to it")

// CheckBlocks reads every chunk that Take would skip because of Blocks, and returns ErrStale if one differs. It stores nothing.
func (s *Scanner) CheckBlocks(ctx context.Context) error {
	p := &pass{Scanner: s}
	buffer := new(cas.Buffer)
	return p.walkRoot(ctx, s.root, func(ctx context.Context, parent *os.File, path string, stat *unix.Stat_t) error {
		if stat.Mode&unix.S_IFMT != unix.S_IFREG {
			return nil
		}

		file, err := openAt(parent, filepath.Base(path), unix.O_RDONLY)
		if err != nil {
			return err
		}
		defer file.Close()

		f := p.mapFile(file, stat)
		return dataRanges(file, stat.Size, func(offset, length int64) error {
			return p.checkRange(ctx, f, offset, offset+length, buffer)
		})
	})
}

func (p *pass) checkRange(ctx context.Context, f *mappedFile, offset, end int64, buffer *cas.Buffer) error {
	for ctx.Err() == nil {
		c, ok := f.cache.known.from(f.inode, offset)
		if !ok || c.offset >= end {
			return nil
		}

		offset = c.offset + c.length
		if !f.isUnchanged(c, end) {
			continue
		}

		data := buffer[:c.length]
		if _, err := f.ReadAt(data, c.offset); err != nil {
			return err
		}
		if cas.Sum(data) != c.hash {
			return ErrStale
		}
		p.Progress(len(data))
	}

	return ctx.Err()
}
