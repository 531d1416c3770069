package image

import (
	"maps"
	"sync"
)

// Download is how much of an image or module has arrived, in bytes. Total is 0 until it is known.
type Download struct{ Bytes, Total int64 }

// meter measures all pulls. Its lock is never held during I/O.
type meter struct {
	mutex     sync.Mutex
	work      uint64
	downloads map[Digest]Download
}

// Downloads returns the pulls that are running or queued, and the bytes that all pulls have downloaded or unpacked so far.
// A pull can wait for another's slot, for a shared layer or for the store, so it is stuck only if work stands still.
// Downloads never waits for a disk.
func (c *Client) Downloads() (downloads map[Digest]Download, work uint64) {
	c.meter.mutex.Lock()
	defer c.meter.mutex.Unlock()
	return maps.Clone(c.meter.downloads), c.meter.work
}

// begin adds a pull, and returns the function that takes its reports.
func (m *meter) begin(digest Digest) func(Progress) {
	m.mutex.Lock()
	defer m.mutex.Unlock()

	if m.downloads == nil {
		m.downloads = map[Digest]Download{}
	}
	m.downloads[digest] = Download{}

	var last Progress
	return func(p Progress) {
		m.mutex.Lock()
		defer m.mutex.Unlock()

		download, isActive := m.downloads[digest]
		if !isActive || p.Bytes <= 0 {
			return
		}

		// The count begins again for each layer that is unpacked, and for a download that cannot be resumed.
		if p.Bytes < last.Bytes || p.Unpacking != last.Unpacking {
			last.Bytes = 0
		}
		m.work += uint64(p.Bytes - last.Bytes)
		last = p

		if p.Unpacking {
			download.Bytes = max(download.Bytes, download.Total)
		} else {
			download = Download{p.Bytes, max(p.Total, 0)}
		}
		m.downloads[digest] = download
	}
}

func (m *meter) end(digest Digest) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	delete(m.downloads, digest)
}
