package image

import "sync"

// Download is how much of an image or module has arrived, in bytes. Total is 0 until it is known.
type Download struct{ Bytes, Total int64 }

// meter measures all pulls and copies. Its lock is never held during I/O.
type meter struct {
	mutex     sync.Mutex
	work      uint64
	transfers map[*transfer]bool
}

// transfer is one pull or copy.
type transfer struct {
	meter    *meter
	digest   Digest
	download Download
	last     Progress
}

// Downloads returns the pulls and copies that are running or queued, and the bytes that all have downloaded or unpacked so far.
// A pull can wait for another's slot, for a shared layer or for the store, so it is stuck only if work stands still.
// Downloads never waits for a disk.
func (c *Client) Downloads() (downloads map[Digest]Download, work uint64) {
	c.meter.mutex.Lock()
	defer c.meter.mutex.Unlock()

	downloads = map[Digest]Download{}
	for t := range c.meter.transfers {
		sum := downloads[t.digest] // a pushed image may be pulled and copied at once
		downloads[t.digest] = Download{sum.Bytes + t.download.Bytes, sum.Total + t.download.Total}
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
	t := &transfer{meter: m, digest: digest}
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

	// The count begins again for each layer that is unpacked, and for a download that cannot be resumed.
	if p.Bytes < t.last.Bytes || p.Unpacking != t.last.Unpacking {
		t.last.Bytes = 0
	}
	t.meter.work += uint64(p.Bytes - t.last.Bytes)
	t.last = p

	if p.Unpacking {
		t.download.Bytes = max(t.download.Bytes, t.download.Total)
	} else {
		t.download = Download{p.Bytes, max(p.Total, 0)}
	}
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
