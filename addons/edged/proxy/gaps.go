package proxy

import (
	"bytes"
	"cmp"
	"io"
	"net/http"
	"sync"
	"time"

	"colloid.net/ipc/api"
)

// While a service of a project is between two instances, the project's other services may answer with errors. Such a gap
// may delay a request, but the edge never refuses one because of it:
//
//   - A safe request is sent at once, because its page may not need the missing service. If it fails, it is repeated
//     after the gap.
//   - Any other request has only one chance, so it waits for the services that the route requires.

const (
	// repeatsMax is how often a request is repeated after a gap: at once, and then after pauses that double.
	repeatsMax = 5
	// keptBodyMax is how much of an error page is read while its request waits.
	keptBodyMax = 32 << 10
)

// gaps has the ends of the periods in api.RouteGaps. They pass by themselves if meshd is down. It is immutable.
type gaps struct {
	open, required, unsettled, excused time.Time
}

// updated returns the gaps after a report from meshd. A period that is over keeps its end, because it still explains the
// requests that were sent before.
func (g *gaps) updated(now time.Time, left api.RouteGaps) *gaps {
	end := func(previous time.Time, left time.Duration) time.Time {
		if left > 0 || previous.After(now) {
			return now.Add(left)
		}
		return previous
	}

	return &gaps{
		open: end(g.open, left.Open), required: end(g.required, left.Required),
		unsettled: end(g.unsettled, left.Unsettled), excused: end(g.excused, left.Excused),
	}
}

// isDelayed reports whether a gap keeps the request from being sent now.
func (a *attempt) isDelayed(now time.Time) bool {
	if a.ignoresGaps || now.Sub(a.arrived) >= a.route.hold() {
		return false
	}

	gaps := a.route.gaps.Load()
	if !a.isSafe {
		return now.Before(gaps.required)
	}
	return a.isRepeat() && (now.Before(gaps.open) || now.Before(a.notBefore))
}

// isRepeat reports whether the request has failed because of a gap.
func (a *attempt) isRepeat() bool { return !a.notBefore.IsZero() }

// planRepeat reports whether a gap explains the failure of a send, and if so sets the time of the next.
func (a *attempt) planRepeat(sent time.Time) bool {
	gaps, now := a.route.gaps.Load(), time.Now()
	if !a.isSafe || !sent.Before(gaps.unsettled) {
		return false
	}

	// In a drain, one service's gap can follow another's.
	if sent.Before(gaps.open) {
		a.repeats = 0
	}

	next := now
	if a.repeats > 0 {
		next = now.Add(a.route.lobby.timing.repeat << (a.repeats - 1))
	}

	deadline := a.arrived.Add(a.route.hold())
	if a.repeats == repeatsMax || !next.Before(deadline) {
		return false
	}

	a.repeats++
	a.notBefore, a.deadline = next, deadline
	return true
}

// keep makes a response the one that the visitor gets if no later send is answered.
func (a *attempt) keep(response *http.Response) {
	a.discardAnswer()

	a.answer = new(*response)
	a.answer.Trailer = nil // the transport writes to it while the body is read
	a.answer.Body = keepBody(response.Body)
}

func (a *attempt) discardAnswer() {
	if a.answer != nil {
		a.answer.Body.Close()
		a.answer = nil
	}
}

// keptBody is a body whose start is read in the background. For all but huge error pages, that frees the connection, and
// with it a worker of the server.
type keptBody struct {
	reader func() io.Reader
	close  func() error
}

func keepBody(body io.ReadCloser) keptBody {
	closeOnce := sync.OnceValue(body.Close)
	reader := sync.OnceValue(func() io.Reader {
		start, err := io.ReadAll(io.LimitReader(body, keptBodyMax))
		if err != nil || len(start) == keptBodyMax {
			return io.MultiReader(bytes.NewReader(start), body) // body returns its error again
		}

		_ = closeOnce() // it has been read to its end
		return bytes.NewReader(start)
	})

	go reader()
	return keptBody{reader, closeOnce}
}

func (b keptBody) Read(p []byte) (int, error) { return b.reader().Read(p) }
func (b keptBody) Close() error               { return b.close() }

// stop is a stopping instance of another service, which waits for the route's unsafe requests; see api.Route.Stops.
type stop struct {
	seen        time.Time
	isConfirmed bool
}

func (r *route) setStops(ids []string, now time.Time) {
	stops := map[string]*stop{}
	for _, id := range ids {
		stops[id] = cmp.Or(r.stops[id], &stop{seen: now})
	}
	r.stops = stops
}

// confirmStops confirms the stops that need not wait any longer.
func (r *route) confirmStops() {
	for _, s := range r.stops {
		if r.activeUnsafe.Load() == 0 || time.Since(s.seen) >= r.lobby.timing.withdrawalUnsafe {
			s.isConfirmed = true
		}
	}
}

// delaysStops reports whether a route has a stop that it has yet to confirm.
func (t table) delaysStops() bool {
	for _, r := range t {
		for _, s := range r.stops {
			if !s.isConfirmed {
				return true
			}
		}
	}
	return false
}
