package blockd

import (
	"time"

	"colloid.net/volumed/blockd/replica"
)

// historyRepairWait is how long the undo log waits for the repair of a sector. After that, a write goes ahead without the old content.
const historyRepairWait = 3 * time.Second

// historyDevice is the replicated device beneath a mount's undo log. It implements undo.Device.
//
// Its changes do not count in mount.changes, because the kernel's flushes need not wait for the collector.
type historyDevice struct{ mount *mount }

func (h historyDevice) Read(p []byte, offset int64) error {
	return h.mount.fetch(p, offset, historyRepairWait)
}

func (h historyDevice) Write(p []byte, offset int64) error {
	return h.mount.do(func(d *replica.Device) error { return d.TryWrite(p, offset) })
}

func (h historyDevice) Zero(offset, length int64) error {
	return h.mount.do(func(d *replica.Device) error { return d.Zero(offset, length) })
}

func (h historyDevice) Flush() error {
	h.mount.volume.mutex.Lock()
	defer h.mount.volume.mutex.Unlock()
	return h.mount.flushDevice()
}

func (h historyDevice) NextData(offset int64) (int64, error) { return h.mount.nextAllocated(offset) }

func (h historyDevice) Size() (int64, error) { return h.mount.Size() }

func (h historyDevice) Prefetch(offset, length int64) {
	v := h.mount.volume
	v.mutex.Lock()
	r := v.replica
	v.mutex.Unlock()

	if r != nil {
		r.Prefetch(offset, length)
	}
}
