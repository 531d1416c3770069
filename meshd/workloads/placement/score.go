package placement

import (
	"math/bits"

	"colloid.net/meshd/mesh/wire"
)

// The score is SipHash-2-4, keyed with the cluster's hash key, over 18 big-endian bytes:
//
//	offset  0         8        16
//	        key_hash  cell_id  index
//
// Ranking 100,000 workloads on 1000 cells takes 10^8 scores. The first SipHash block holds only the key hash and is
// computed once per workload, so each cell costs eight rounds instead of ten.

// scoreSize is the length of the hashed message.
const scoreSize = 18

// Ranking orders the cells for one workload. It is the state of SipHash after the block with the key hash.
type Ranking struct{ v0, v1, v2, v3 uint64 }

// Score returns the weight of a cell for one replica. The greatest wins.
func (s Ranking) Score(cell wire.CellID, index uint16) uint64 {
	return s.finish(cellBlock(cell), indexBlock(index))
}

// NewRanking returns a workload's ranking under the cluster's hash key.
func NewRanking(k0, k1, keyHash uint64) Ranking {
	v0 := k0 ^ 0x736f6d6570736575
	v1 := k1 ^ 0x646f72616e646f6d
	v2 := k0 ^ 0x6c7967656e657261
	v3 := k1 ^ 0x7465646279746573
	m := bits.ReverseBytes64(keyHash)
	v3 ^= m
	v0, v1, v2, v3 = sipRound(v0, v1, v2, v3)
	v0, v1, v2, v3 = sipRound(v0, v1, v2, v3)
	return Ranking{v0 ^ m, v1, v2, v3}
}

// cellBlock returns the second block: the cell ID as SipHash reads it.
func cellBlock(cell wire.CellID) uint64 { return bits.ReverseBytes64(uint64(cell)) }

// indexBlock returns the last block: two bytes of index and the length.
func indexBlock(index uint16) uint64 {
	return scoreSize<<56 | uint64(bits.ReverseBytes16(index))
}

// finish hashes the two remaining blocks.
func (s Ranking) finish(cell, index uint64) uint64 {
	v0, v1, v2, v3 := s.v0, s.v1, s.v2, s.v3^cell
	v0, v1, v2, v3 = sipRound(v0, v1, v2, v3)
	v0, v1, v2, v3 = sipRound(v0, v1, v2, v3)
	v0 ^= cell
	v3 ^= index
	v0, v1, v2, v3 = sipRound(v0, v1, v2, v3)
	v0, v1, v2, v3 = sipRound(v0, v1, v2, v3)
	v0 ^= index
	v2 ^= 0xff
	v0, v1, v2, v3 = sipRound(v0, v1, v2, v3)
	v0, v1, v2, v3 = sipRound(v0, v1, v2, v3)
	v0, v1, v2, v3 = sipRound(v0, v1, v2, v3)
	v0, v1, v2, v3 = sipRound(v0, v1, v2, v3)
	return v0 ^ v1 ^ v2 ^ v3
}

// sipRound is small enough for the compiler to inline.
func sipRound(v0, v1, v2, v3 uint64) (uint64, uint64, uint64, uint64) {
	v0 += v1
	v2 += v3
	v1 = bits.RotateLeft64(v1, 13) ^ v0
	v3 = bits.RotateLeft64(v3, 16) ^ v2
	v0 = bits.RotateLeft64(v0, 32)
	v2 += v1
	v0 += v3
	v1 = bits.RotateLeft64(v1, 17) ^ v2
	v3 = bits.RotateLeft64(v3, 21) ^ v0
	return v0, v1, bits.RotateLeft64(v2, 32), v3
}
