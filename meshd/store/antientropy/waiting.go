package antientropy

import (
	"slices"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

// A BEGIN that finds no free session is queued rather than dropped, which speeds up mass joins through one seed.
// Entries expire before their senders could have given up.
const (
	waitingMax      = 128
	waitingLifetime = 2 * time.Second
)

type waitingBegin struct {
	peer    wire.CellID
	nonce   uint32
	since   clock.Instant
	payload []byte
}

// queueBegin holds a BEGIN until a session is free, replacing an older one from the same peer. If the queue is full,
// the BEGIN is dropped.
func (a *Sessions) queueBegin(now clock.Instant, from wire.CellID, nonce uint32, payload []byte) {
	for i := range a.waiting {
		if w := &a.waiting[i]; w.peer == from {
			w.nonce, w.since, w.payload = nonce, now, append(w.payload[:0], payload...)
			return
		}
	}

	a.stats.Busy++
	if len(a.waiting) >= waitingMax {
		return
	}

	a.waiting = append(a.waiting, waitingBegin{from, nonce, now, append([]byte(nil), payload...)})
}

// serveWaiting answers queued BEGINs in order while sessions are free.
func (a *Sessions) serveWaiting(now clock.Instant) {
	for len(a.waiting) > 0 && a.freeIncoming() != nil {
		w := a.waiting[0]
		a.waiting = a.waiting[:copy(a.waiting, a.waiting[1:])]

		// The sender may have given up, and a cell has at most one session with each peer.
		if now.Sub(w.since) > waitingLifetime || a.find(w.peer) != nil {
			continue
		}
		if begin, err := wire.ParseBegin(w.payload); err == nil {
			a.respond(now, w.peer, w.nonce, begin, false)
			a.advance(now, w.peer)
		}
	}
}

// forgetWaiting removes a peer's queued BEGIN once a session with it has started.
func (a *Sessions) forgetWaiting(peer wire.CellID) {
	a.waiting = slices.DeleteFunc(a.waiting, func(w waitingBegin) bool { return w.peer == peer })
}
