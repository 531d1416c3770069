package volumed

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"
)

const (
	// snapshotShare is the part of a host's time, and of its slowest link, that its scheduled snapshots may take.
	snapshotShare = 0.1
	// transferMin is the size of the smallest transfer that shows the speed of a link and not that of its buffers, in bytes.
	transferMin  = 4 << 20
	transfersMax = 8
)

// pacer stretches the intervals of the snapshots that a host takes of synchronous volumes. Its methods may be called from
// any goroutine.
type pacer struct {
	mutex sync.Mutex
	loads map[*history]load
	rates []float64 // of the last transfers to peers, in bytes per second

	// Snapshots that run side by side share the host, so each is charged its share of the time.
	running int
	charged time.Duration // what a snapshot that had always been running would have been charged
	at      time.Time     // when charged was last brought up to date
}

// load is what the snapshots of one volume ask of the host.
type load struct{ cost, every time.Duration }

func (l load) share() float64 { return float64(l.cost) / float64(l.every) }

// charge notes that snapshots have begun or ended, and returns p.charged.
func (p *pacer) charge(change int) time.Duration {
	p.mutex.Lock()
	defer p.mutex.Unlock()

	now := time.Now()
	if p.running > 0 {
		p.charged += now.Sub(p.at) / time.Duration(p.running)
	}

	p.at = now
	p.running += change
	return p.charged
}

// noteTransfer records how long a peer has taken to download chunks.
func (p *pacer) noteTransfer(bytes int64, duration time.Duration) {
	if bytes < transferMin || duration <= 0 {
		return
	}

	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.rates = append(p.rates[max(0, len(p.rates)-transfersMax+1):], float64(bytes)/duration.Seconds())
}

// transferTime returns how long the slowest link needs for some bytes, or 0 if that is unknown.
func (p *pacer) transferTime(bytes int64) time.Duration {
	p.mutex.Lock()
	defer p.mutex.Unlock()

	if len(p.rates) == 0 {
		return 0
	}
	return time.Duration(float64(bytes) / slices.Min(p.rates) * float64(time.Second))
}

func (p *pacer) forget(h *history) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	delete(p.loads, h)
}

// interval records a volume's load, and returns the multiple of l.every that its snapshots have to be apart.
func (p *pacer) interval(h *history, l load) time.Duration {
	p.mutex.Lock()
	defer p.mutex.Unlock()

	if p.loads == nil {
		p.loads = map[*history]load{}
	}
	p.loads[h] = l
	return stretch(l, slices.Collect(maps.Values(p.loads)))
}

// stretch divides snapshotShare among loads with max-min fairness, so that a busy volume does not slow down the snapshots of
// the quiet ones. It returns the interval of one of them.
func stretch(l load, all []load) time.Duration {
	slices.SortFunc(all, func(a, b load) int { return cmp.Compare(a.share(), b.share()) })

	remaining := snapshotShare
	for i, other := range all {
		fair := remaining / float64(len(all)-i)
		switch {
		case l.share() <= fair:
			return l.every
		case other.share() > fair:
			return (time.Duration(float64(l.cost)/fair) + l.every - 1).Truncate(l.every)
		}
		remaining -= other.share()
	}

	return l.every
}
