package store

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"math/bits"
	"slices"
)

// SectorSize is the unit of reads, writes and checksums, in bytes.
const SectorSize = 512

const checksumSize = 4

// Two values are the checksum of no data. One is 0, so that a file that was truncated or zeroed never verifies. The other
// marks a sector that was already bad where it was copied from, and so says nothing about this disk.
const checksumMissing = 1

var checksumOfZeros = checksum(make([]byte, SectorSize))

var errUnaligned = errors.New("the range does not consist of whole sectors")

// checksum returns the CRC-32C of a sector, except that it avoids the reserved values.
func checksum(sector []byte) uint32 {
	return max(crc32.Checksum(sector, castagnoli), checksumMissing+1)
}

// IsOriginal reports whether a sector with the contents damaged, which do not match its stored checksum, held candidate
// before the damage. Equal contents alone do not show that, because the disk may have lost a later write.
func IsOriginal(candidate, damaged []byte, stored uint32) bool {
	flipped := bits.OnesCount32(checksum(candidate) ^ stored)
	return flipped == 0 || (flipped == 1 && bytes.Equal(candidate, damaged))
}

// IsChecksumOfZeros reports whether a stored checksum is that of a sector of zeros.
func IsChecksumOfZeros(stored uint32) bool { return stored == checksumOfZeros }

// ChecksumBytes returns the bytes of Files.Checksums that cover the given bytes of the image.
func ChecksumBytes(size int64) int64 { return size / SectorSize * checksumSize }

// IsAligned reports whether a range of bytes consists of whole sectors.
func IsAligned(offset, length int64) bool { return offset%SectorSize == 0 && length%SectorSize == 0 }

// IsZero reports whether p has only zeros.
func IsZero(p []byte) bool { return bytes.Count(p, []byte{0}) == len(p) }

// sectorFile stores sectors together with their checksums.
type sectorFile struct {
	data, checksums File
	base            int64 // the offset of the first checksum in its file
}

func (f sectorFile) readChecksums(offset, length int64) ([]byte, error) {
	sums := make([]byte, ChecksumBytes(length))
	return sums, f.checksums.Read(sums, f.base+ChecksumBytes(offset))
}

// read fills p, and adds the sectors that fail verification to bad, which maps their offsets to their stored checksums.
func (f sectorFile) read(p []byte, offset int64, bad map[int64]uint32) error {
	sums, err := f.readChecksums(offset, int64(len(p)))
	if err != nil {
		return err
	}
	if err := f.data.Read(p, offset); err != nil {
		return err
	}

	for start := int64(0); start < int64(len(p)); start += SectorSize {
		stored := binary.LittleEndian.Uint32(sums[ChecksumBytes(start):])
		if stored != checksum(p[start:][:SectorSize]) {
			bad[offset+start] = stored
		}
	}

	return nil
}

// write stores p. The sectors at the offsets in missing will fail verification.
func (f sectorFile) write(p []byte, offset int64, missing []int64) error {
	sums := make([]byte, 0, ChecksumBytes(int64(len(p))))
	for start := int64(0); start < int64(len(p)); start += SectorSize {
		sum := checksum(p[start:][:SectorSize])
		if slices.Contains(missing, offset+start) {
			sum = checksumMissing
		}
		sums = binary.LittleEndian.AppendUint32(sums, sum)
	}

	if err := f.data.Write(p, offset); err != nil {
		return err
	}
	return f.checksums.Write(sums, f.base+ChecksumBytes(offset))
}

func (f sectorFile) zero(offset, length int64) error {
	if err := f.data.Zero(offset, length); err != nil {
		return err
	}
	return f.expectZeros(offset, length)
}

// expectZeros writes the checksums for a range that holds zeros.
func (f sectorFile) expectZeros(offset, length int64) error {
	return f.checksums.Write(checksumsOfZeros(length), f.base+ChecksumBytes(offset))
}

func checksumsOfZeros(length int64) []byte {
	return bytes.Repeat(binary.LittleEndian.AppendUint32(nil, checksumOfZeros), int(length/SectorSize))
}

// cachedFile is a File that has a cache.
type cachedFile interface {
	// Evict makes the next read of a range come from the disk, as far as the range has been written back.
	Evict(offset, length int64)
	// Load starts to bring a range into the cache, and does not wait for it.
	Load(offset, length int64)
}

func (f sectorFile) evict(offset, length int64) {
	evict(f.data, offset, length)
	evict(f.checksums, f.base+ChecksumBytes(offset), ChecksumBytes(length))
}

// loadChecksums prepares for a write. Checksums fill only a part of a page, so writing them would otherwise wait for the
// disk to read the rest, one page after the other.
func (f sectorFile) loadChecksums(part span) {
	if file, ok := f.checksums.(cachedFile); ok {
		file.Load(f.base+ChecksumBytes(part.offset), ChecksumBytes(part.length))
	}
}
