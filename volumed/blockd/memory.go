package blockd

import (
	"context"
	"fmt"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"

	"golang.org/x/sys/unix"

	"colloid.net/internal/idle"
)

// buffers holds the memory for messages to and from other hosts. A burst of writes makes a buffer grow to megabytes. If
// each connection kept its own, a host would need those for every volume that was ever busy.
var buffers = sync.Pool{New: func() any { return new([]byte) }}

// takeBuffer returns an empty buffer.
func takeBuffer() []byte { return (*buffers.Get().(*[]byte))[:0] }

// releaseBuffer ends the use of a buffer, which may be nil.
func releaseBuffer(buffer []byte) {
	if buffer != nil {
		buffers.Put(&buffer)
	}
}

// quietAllocation is the most that a blockd without a busy volume allocates in one restInterval, in bytes.
const quietAllocation = 8 << 20

// returnMemory gives the memory of a burst back to the host once the burst is over. The runtime would take many minutes,
// because it frees memory only after collections, and those are rare in an idle process.
func returnMemory(ctx context.Context) {
	var previous, returned uint64 // the bytes ever allocated, at the last turn and at the last return
	for {
		select {
		case <-idle.Next(restInterval):
		case <-ctx.Done():
			return
		}

		sample := []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}}
		metrics.Read(sample)
		allocated := sample[0].Value.Uint64()
		isQuiet := allocated-previous < quietAllocation
		previous = allocated

		if isQuiet && allocated-returned >= quietAllocation {
			runtime.GC() // a pool keeps its buffers through one collection
			debug.FreeOSMemory()
			returned = allocated
		}
	}
}

// checkIndexMemory fails while the indexes of the snapshots that are being read take a quarter of the host's memory.
func (d *Daemon) checkIndexMemory() error {
	var host unix.Sysinfo_t
	if err := unix.Sysinfo(&host); err != nil {
		return fmt.Errorf("measure the host's memory: %w", err)
	}

	if taken := d.indexBytes.Load(); taken >= int64(host.Totalram)*int64(host.Unit)/4 {
		return fmt.Errorf("the snapshots that are being read already take %d MiB of the host's memory: "+
			"try again when an export or a backup has ended", taken>>20)
	}
	return nil
}
