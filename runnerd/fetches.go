package runnerd

import (
	"maps"
	"time"

	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/image"
)

const (
	// fetchesInterval is the shortest time between two reports of progress.
	fetchesInterval = time.Second
	// fetchesMax keeps a report within one record of the ring.
	fetchesMax = 64
)

// fetchReport is what meshd was last told about the pulls.
type fetchReport struct {
	downloads map[image.Digest]image.Download
	work      uint64
	sent      time.Time
}

// sendFetches reports the progress of the pulls if it has changed. If the ring is full, a later call makes up for it.
func (s *Supervisor) sendFetches() {
	last := &s.session.fetches
	if s.images == nil || time.Since(last.sent) < fetchesInterval {
		return
	}

	downloads, work := s.images.Downloads()
	hasAdvanced := len(downloads) > 0 && work != last.work
	if !hasAdvanced && maps.Equal(downloads, last.downloads) {
		return
	}

	var fetches []*runnerpb.Fetch
	for digest, d := range downloads {
		fetches = append(fetches, &runnerpb.Fetch{Digest: digest[:], Bytes: uint64(d.Bytes), Total: uint64(d.Total)})
	}

	// The order is random, so every pull is soon in some report.
	message := &runnerpb.Fetches{Work: work, Fetches: fetches[:min(len(fetches), fetchesMax)]}
	if s.session.Send(&runnerpb.Event{Body: &runnerpb.Event_Fetches{Fetches: message}}) {
		*last = fetchReport{downloads, work, time.Now()}
	}
}
