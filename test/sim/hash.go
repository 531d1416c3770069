package sim

import (
	"hash/crc32"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// runHash summarizes the observable behaviour of a run: datagrams, storage calls, helper actions and the final status,
// each with its time. A refactoring must leave it unchanged.
type runHash uint64

func (h *runHash) add(now time.Duration, data []byte) {
	const fnvPrime = 1099511628211
	*h = ((*h^runHash(now))*fnvPrime ^ runHash(crc32.Checksum(data, castagnoli))) * fnvPrime
}

// finalHash adds every cell's status to the hash and returns it.
func (w *World) finalHash() uint64 {
	for _, n := range w.nodes {
		n.Command(cell.Request{Code: api.CodeStatus}, func(r cell.Response) { w.hash.add(w.now, r.Payload) })
	}
	return uint64(w.hash)
}
