package image

import "sync"

// Download is how much of an image or module has arrived, in bytes. Total is 0 until it is known.
type Download struct{ Bytes, Total int64 }

// meter measures all pulls and copies. Its lock is never held during I/O.
type meter struct {
	mutex     sync.Mutex
	work      uint64
	transfers map[*transfer]bool
	// failed holds how far the pulls that failed had got, because the next attempt may download the same bytes again.
	failed map[Digest]int64
}

// failedMax limits how many failed pulls a meter remembers.
const failedMax = 256

// transfer is one pull or copy.
type transfer struct {
	meter    *meter
	digest   Digest
	download Download
	reached  int64 // the furthest that any attempt has downloaded
	unpacked int64 // of the current layer
}

// Downloads returns the pulls and copies that are running or queued, and the bytes that all have downloaded or unpacked so far.
// A pull can wait for another's slot, for a shared layer or for the store, so it is stuck only if work stands still.
// Downloads never waits for a disk.
func (c *Client) Downloads() (downloads map[Digest]Download, work uint64) {
	c.meter.mutex.Lock()
	defer c.meter.mutex.Unlock()

	downloads = map[Digest]Download{}
	for t := range c.meter.transfers {
		other := downloads[t.digest] // the pull and the copy of a pushed image share their downloads
		downloads[t.digest] = Download{max(other.Bytes, t.download.Bytes), max(other.Total, t.download.Total)}
	}
	return downloads, c.meter.work
}

// BeginCopy lists an image in Downloads until end is called, because a container waits for its files to be copied to a volume.
// The copied bytes count as work, but not as a download.
func (c *Client) BeginCopy(digest [32]byte) (copied func(bytes int64), end func()) {
	copied = func(bytes int64) {
		c.meter.mutex.Lock()
		defer c.meter.mutex.Unlock()
		c.meter.work += uint64(bytes)
	}
	return copied, c.meter.begin(digest).end
}

// begin adds a transfer, which the caller must end.
func (m *meter) begin(digest Digest) *transfer {
	m.mutex.Lock()
	defer m.mutex.Unlock()

	if m.transfers == nil {
		m.transfers = map[*transfer]bool{}
	}
	t := &transfer{meter: m, digest: digest, reached: m.failed[digest]}
	m.transfers[t] = true
	return t
}

// report takes in the state of a pull.
func (t *transfer) report(p Progress) {
	t.meter.mutex.Lock()
	defer t.meter.mutex.Unlock()
	if p.Bytes <= 0 {
		return
	}

	if !p.Unpacking {
		// A download that cannot be resumed begins again, and advances only once it gets further than before.
		t.meter.work += uint64(max(p.Bytes-t.reached, 0))
		t.reached = max(t.reached, p.Bytes)
		t.download = Download{max(t.download.Bytes, p.Bytes), max(p.Total, 0)}
		return
	}

	if p.Bytes < t.unpacked { // the count begins again for each layer
		t.unpacked = 0
	}
	t.meter.work += uint64(p.Bytes - t.unpacked)
	t.unpacked = p.Bytes
	t.download.Bytes = max(t.download.Bytes, t.download.Total)
}

// noteResult remembers how far a pull got if its download has failed, and otherwise forgets the earlier attempts.
func (t *transfer) noteResult(hasFailed bool) {
	m := t.meter
	m.mutex.Lock()
	defer m.mutex.Unlock()

	if !hasFailed || t.unpacked > 0 {
		delete(m.failed, t.digest)
		return
	}

	if m.failed == nil || len(m.failed) >= failedMax {
		m.failed = map[Digest]int64{}
	}
	m.failed[t.digest] = t.reached
}

// Write counts bytes that have arrived from another cell.
func (t *transfer) Write(p []byte) (int, error) {
	t.meter.mutex.Lock()
	defer t.meter.mutex.Unlock()

	t.download.Bytes += int64(len(p))
	t.meter.work += uint64(len(p))
	return len(p), nil
}

// expect sets how many more bytes will be written.
func (t *transfer) expect(bytes int64) {
	t.meter.mutex.Lock()
	defer t.meter.mutex.Unlock()
	t.download.Total = t.download.Bytes + bytes
}

func (t *transfer) end() {
	t.meter.mutex.Lock()
	defer t.meter.mutex.Unlock()
	delete(t.meter.transfers, t)
}
