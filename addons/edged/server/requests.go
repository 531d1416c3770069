package server

import (
	"context"
	"errors"
	"net/http"
	"net/netip"
	"time"

	"colloid.net/internal/fairshare"
)

// ErrCrowded is the answer to a request for which there is no room, and the cause of the cancellation of one that had to
// make room.
var ErrCrowded = errors.New("too many concurrent requests")

// ClientOf returns the holder for a remote address in the form of http.Request.RemoteAddr.
func ClientOf(remote string) netip.Prefix { return fairshare.Client(AddressOf(remote)) }

// RequestLimit bounds the open requests in a pool.
type RequestLimit struct {
	Pool   *fairshare.Pool
	Size   int
	OnFull func() // called for each request that finds the pool full
}

// Serve passes a request to next, or answers with 503 if its client is the largest holder of a full pool.
func (l RequestLimit) Serve(w http.ResponseWriter, r *http.Request, next http.Handler) {
	ctx, cancel := context.WithCancelCause(r.Context())
	defer cancel(nil)

	evict := func() {
		cancel(ErrCrowded)
		// A blocked write ignores the context. With HTTP/1, the limit on connections bounds the number of those.
		if r.ProtoMajor == 2 {
			_ = http.NewResponseController(w).SetWriteDeadline(time.Unix(1, 0))
		}
	}

	unit, wasFull := l.Pool.Acquire(ClientOf(r.RemoteAddr), l.Size, evict)
	if wasFull {
		l.OnFull()
	}
	if unit == nil {
		w.Header().Set("Connection", "close") // an idle connection would still count against max_connections
		Unavailable(w, r, http.StatusServiceUnavailable, ErrCrowded.Error())
		return
	}
	defer unit.Release()

	next.ServeHTTP(w, r.WithContext(ctx))
}
