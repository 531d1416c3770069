package replica

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"
	"sync"

	"github.com/klauspost/compress/s2"

	"colloid.net/volumed/blockd/store"
)

// The owner compresses the operations of a batch once, and the log and the network carry the result. A block that the undo log saves
// lies in the same batch as its successor, so little more than their difference remains.
//
// Packed operations begin with four little-endian numbers: packedMark in 64 bits, where a plain operation has its kind, and in 32
// bits each the unpacked length, the CRC-32C of the unpacked bytes, and the length of the S2 block. That block and zeros follow.
const (
	packedMark       = 17
	packedHeaderSize = 20

	// packRatioMax lets the limits on the log and on messages also bound the memory of a replica and the time of a replay.
	packRatioMax = 4
)

var (
	castagnoli = crc32.MakeTable(crc32.Castagnoli)

	// batchBuffers is shared by all replicas, so that an idle one keeps no memory for its largest batch.
	batchBuffers = sync.Pool{New: func() any { return new([]byte) }}

	errPacking = fmt.Errorf("%w: a compressed entry of its log does not match its checksum", store.ErrDamaged)
)

// appendPacked completes a batch that so far has only its header. It compresses the operations if that saves a page of the log.
// A packed batch fills its last page, so that its length says little about its content.
func appendPacked(batch, operations []byte, page int) []byte {
	fillPage := func(length int) int {
		const headers = store.RecordHeaderSize + batchHeaderSize
		return (headers+length+page-1)/page*page - headers
	}

	batch = slices.Grow(batch, packedHeaderSize+s2.MaxEncodedLen(len(operations)))
	packed := batch[len(batch):cap(batch)]
	block := s2.Encode(packed[packedHeaderSize:], operations) //nolint:staticcheck // S2 is part of the stored format

	shortest := (len(operations) + packRatioMax - 1) / packRatioMax
	length := fillPage(max(packedHeaderSize+len(block), shortest))
	if length >= len(operations) {
		return append(batch, operations...)
	}

	packed = packed[:length]
	binary.LittleEndian.PutUint64(packed, packedMark)
	binary.LittleEndian.PutUint32(packed[8:], uint32(len(operations)))
	binary.LittleEndian.PutUint32(packed[12:], crc32.Checksum(operations, castagnoli))
	binary.LittleEndian.PutUint32(packed[16:], uint32(len(block)))
	clear(packed[packedHeaderSize+len(block):])

	// A fault of the encoder would otherwise reach every replica, after the write has been acknowledged.
	if !unpacksTo(packed, operations) {
		return append(batch, operations...)
	}
	return batch[:len(batch)+length]
}

func unpacksTo(packed, operations []byte) bool {
	buffer := batchBuffers.Get().(*[]byte)
	defer batchBuffers.Put(buffer)

	var err error
	*buffer, err = unpack(*buffer, packed)
	return err == nil && bytes.Equal(*buffer, operations)
}

func isPacked(operations []byte) bool {
	return len(operations) >= packedHeaderSize && binary.LittleEndian.Uint64(operations) == packedMark
}

// unpackedLength returns the bytes that plain or packed operations claim to have once they are unpacked.
func unpackedLength(operations []byte) int64 {
	if !isPacked(operations) {
		return int64(len(operations))
	}
	return int64(binary.LittleEndian.Uint32(operations[8:]))
}

func exceedsRatio(operations []byte) bool {
	return unpackedLength(operations) > packRatioMax*int64(len(operations))
}

// unpack returns the plain form of packed operations, in buffer if that has the capacity.
func unpack(buffer, packed []byte) ([]byte, error) {
	block := packed[packedHeaderSize:]
	blockLength := int64(binary.LittleEndian.Uint32(packed[16:]))
	if blockLength > int64(len(block)) || exceedsRatio(packed) {
		return nil, errPacking
	}

	// The decoder allocates as much as the block claims.
	block = block[:blockLength]
	length, err := s2.DecodedLen(block)
	if err != nil || int64(length) != unpackedLength(packed) {
		return nil, errPacking
	}

	operations, err := s2.Decode(buffer, block)
	if err != nil || crc32.Checksum(operations, castagnoli) != binary.LittleEndian.Uint32(packed[12:]) {
		return nil, errPacking
	}
	return operations, nil
}
