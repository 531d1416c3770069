package proxy

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptrace"
	"slices"
	"sync/atomic"
	"time"

	"colloid.net/addons/edged/server"
	"colloid.net/ipc/api"
)

// sendsMax bounds the harm of a request that crashes every instance.
const sendsMax = 3

var errNoEndpoint = errors.New("no instance is ready")

// attempt is the progress of one request towards a response.
type attempt struct {
	route   *route
	request *http.Request
	isSafe  bool // it may be sent again (RFC 9110 section 9.2.1)
	arrived time.Time

	breakages []breakage
	deadline  time.Time   // end of the hold; zero until the request has met an obstacle
	hopeful   time.Time   // when an instance was last expected for it
	isSending atomic.Bool // the lobby has released it, and no response has come

	// What the gaps of its project have done to it.
	answer      *http.Response // the latest server error, or nil
	repeats     int            // since the latest gap
	notBefore   time.Time      // of the next repeat; zero if there has been none
	ignoresGaps bool           // the lobby had no space for it
}

// breakage is a send that got no response.
type breakage struct {
	endpoint *endpoint
	sent     time.Time
	restarts uint16 // of the instance at that time
	// isEarly is set if it failed soon. A request that failed late is probably slow, and would multiply the load.
	isEarly bool
	// isInGap is set if a gap explains it, unless the instance turns out to have crashed.
	isInGap bool
	err     error
}

// cause reports what the cluster knows so far: whether the instance has crashed since the send, or was stopped or lost.
func (b breakage) cause() (hasCrashed, wasWithdrawn bool) {
	e := b.endpoint
	e.mutex.Lock()
	defer e.mutex.Unlock()

	if e.desired.Restarts > b.restarts {
		return true, false
	}
	return false, e.isWithdrawn() || e.withdrawn.After(b.sent)
}

// RoundTrip sends a request to an instance, holds it while there is none, and repeats it if that is safe.
func (r *route) RoundTrip(request *http.Request) (*http.Response, error) {
	safeMethod := request.Method == http.MethodGet || request.Method == http.MethodHead || request.Method == http.MethodOptions
	a := &attempt{route: r, request: request, isSafe: safeMethod && request.Body == nil, arrived: time.Now()}
	if request.Body != nil {
		request.Body = io.NopCloser(request.Body) // the transport closes it after a failed dial
	}

	defer time.AfterFunc(r.lobby.timing.slow, r.prober.doubt).Stop()

	response, err := a.run()
	hasFailed := err != nil && !errors.Is(err, errRulesChanged)
	if hasFailed && a.answer != nil && request.Context().Err() == nil {
		return a.answer, nil
	}

	a.discardAnswer()
	return response, err
}

// run sends the request until it has a response that the visitor should get, or must not be sent again.
func (a *attempt) run() (*http.Response, error) {
	for {
		e, err := a.choose()
		if err != nil {
			return nil, err
		}
		if a.route.proxy.isOutdated(a.request) {
			a.isSending.Store(false)
			return nil, errRulesChanged
		}

		response, broken := a.send(e)
		switch {
		case response == nil:
			if err := a.noteFailure(broken); err != nil {
				return nil, err
			}
		case response.StatusCode >= http.StatusInternalServerError && a.planRepeat(broken.sent):
			a.keep(response)
		default:
			a.route.setAffinity(a.request, response, e)
			return response, nil
		}

		a.request = a.request.Clone(a.request.Context()) // the transport may still be using it
	}
}

// choose returns the endpoint for the next send, and waits for one if necessary.
func (a *attempt) choose() (*endpoint, error) {
	// A repeat always passes through the lobby, which limits the load on a service that has just returned.
	if e := a.pick(); e != nil && !a.isRepeat() && !a.isDelayed(time.Now()) {
		return e, nil
	}

	a.startHold(time.Now())
	e, err := a.route.lobby.hold(a)
	if errors.Is(err, errLobbyFull) && !a.isSafe {
		a.ignoresGaps = true
		if ready := a.pick(); ready != nil {
			e, err = ready, nil
		}
	}

	if errors.Is(err, errNoEndpoint) && len(a.breakages) > 0 {
		last := a.breakages[len(a.breakages)-1]
		if _, wasWithdrawn := last.cause(); !wasWithdrawn {
			err = last.err
		}
	}
	if err == nil && a.request.Body != nil {
		a.request.Body = server.UnlessAbandoned(a.request)
	}

	return e, err
}

func (a *attempt) startHold(now time.Time) {
	a.hopeful = now
	if a.deadline.IsZero() {
		a.deadline = now.Add(a.route.hold())
	}
}

// noteFailure returns the error with which the request fails, or nil if it may go on.
func (a *attempt) noteFailure(b breakage) error {
	if a.request.Context().Err() != nil {
		return b.err
	}

	now := time.Now()
	if b.sent.IsZero() {
		a.startHold(now)
		if now.After(a.deadline) {
			return b.err
		}
		return nil
	}

	hasTimedOut := isTimeout(b.err) && !errors.Is(b.err, errDial)
	if !a.isSafe || hasTimedOut {
		return b.err
	}

	b.isInGap = a.planRepeat(b.sent)
	a.breakages = append(a.breakages, b)
	if !b.isInGap && (len(a.breakages) >= sendsMax || a.isRepeat()) {
		return b.err
	}

	return nil
}

// isExcused reports whether a gap, and not the request, has probably caused a breakage.
func (a *attempt) isExcused(b breakage) bool {
	hasCrashed, _ := b.cause()
	if !hasCrashed {
		return b.isInGap
	}

	// The news of the other service's gap may have come after the crash.
	return b.sent.Before(a.route.gaps.Load().excused) && time.Since(a.arrived) < a.route.hold()
}

// pick returns the admitted endpoint of the best rank that has the fewest unanswered requests, or nil.
func (a *attempt) pick() (best *endpoint) {
	if e := a.route.preferred(a.request); e != nil && a.admits(e) {
		return e
	}

	bestScore, ties := int64(unreachable)<<32-1, 0
	for _, e := range *a.route.endpoints.Load() {
		score := int64(e.rank.Load())<<32 | int64(e.active.Load())
		if score > bestScore || e.address == "" || !a.admits(e) {
			continue
		}

		ties++
		if score < bestScore {
			bestScore, ties = score, 1
		}
		if rand.IntN(ties) == 0 {
			best = e
		}
	}

	return best
}

// admits reports whether the request may go to an endpoint that takes requests.
func (a *attempt) admits(e *endpoint) bool {
	for _, b := range a.breakages {
		_, wasWithdrawn := b.cause()
		isInnocent := wasWithdrawn || a.isExcused(b)
		mayBeToBlame := !isInnocent && (e.replica == b.endpoint.replica || !b.isEarly)
		isStillWithdrawn := e == b.endpoint && e.rank.Load() > unprobed
		if mayBeToBlame || isStillWithdrawn {
			return false
		}
	}

	return true
}

// hasProspect reports whether the instance that the cluster expects could take the request.
func (a *attempt) hasProspect() bool {
	return !slices.ContainsFunc(a.breakages, func(b breakage) bool {
		hasCrashed, wasWithdrawn := b.cause()
		awaitsNews := !hasCrashed && b.endpoint.rank.Load() == unreachable
		return !wasWithdrawn && !awaitsNews && !a.isExcused(b)
	})
}

// send returns the response, or else how the send broke. Its time is zero if no part of the request was sent.
func (a *attempt) send(e *endpoint) (*http.Response, breakage) {
	defer a.isSending.Store(false)

	request, transport := a.request, e.http1
	request.URL.Scheme, request.URL.Host = "http", e.address
	if server.IsGRPC(request) {
		transport = e.http2
	} else if !a.isSafe {
		transport = e.http1Unsafe
	}
	if a.route.kind == api.RouteProxy {
		transport = e.transportFor(a.route.visitorOf(request), transport)
	}

	// The transport itself repeats a safe request whose reused connection broke. If the request has crashed the
	// instance, that ends in a failed dial, as if nothing had been sent.
	var wasWritten atomic.Bool
	if a.isSafe {
		trace := &httptrace.ClientTrace{WroteHeaders: func() { wasWritten.Store(true) }}
		request = request.WithContext(httptrace.WithClientTrace(request.Context(), trace))
	}

	if !a.isSafe {
		e.activeUnsafe.Add(1)
		defer e.activeUnsafe.Add(-1)
		a.route.activeUnsafe.Add(1)
		defer a.route.activeUnsafe.Add(-1)
	}

	b := e.beginSend(probeTarget{transport, request.Host, a.route.path})
	response, err := transport.RoundTrip(request)
	if err == nil && isStream(request, response) {
		e.watchStream(request, response)
	} else if err == nil && response.Body != http.NoBody && response.StatusCode != http.StatusSwitchingProtocols {
		e.bodies.Add(1)
		response.Body = &countedBody{response.Body, e}
	}

	e.endSend(request, err)
	if err == nil {
		return response, b
	}

	b.err = err
	b.isEarly = time.Since(b.sent) <= min(e.timeout, e.timing.eject)/2
	switch {
	case errors.Is(err, errDial) && !wasWritten.Load():
		b.sent = time.Time{}
	case isTimeout(err) && !errors.Is(err, errDial) && a.route.kind == "":
		a.route.notices.Post(fmt.Sprintf("a request for %s got no response from %s within %v", a.route.name, e.workload, e.timeout),
			"If such requests are meant to take longer, raise timeout= in the ingress line.")
	}

	return nil, b
}

// countedBody counts among the bodies of an endpoint until it is closed.
type countedBody struct {
	io.ReadCloser
	endpoint *endpoint
}

func (b *countedBody) Close() error {
	if b.endpoint != nil {
		b.endpoint.bodies.Add(-1)
		b.endpoint = nil
	}
	return b.ReadCloser.Close()
}

func (e *endpoint) beginSend(target probeTarget) breakage {
	now := time.Now()
	e.mutex.Lock()
	defer e.mutex.Unlock()

	e.target = target
	if e.active.Add(1) == 1 {
		e.awaited = now
	}

	return breakage{endpoint: e, sent: now, restarts: e.desired.Restarts}
}

// endSend draws the conclusions about an endpoint from the result of a send.
func (e *endpoint) endSend(request *http.Request, err error) {
	isClientsFault := request.Context().Err() != nil || errors.Is(err, server.ErrBody)
	e.update(func() {
		if e.active.Add(-1) == 0 {
			e.awaited = time.Time{}
		}

		switch {
		case err == nil:
			e.noteAnswer()
		case isClientsFault || errors.Is(err, errDial):
		case isTimeout(err) || !e.answered:
			// A port that has never answered may not speak HTTP. The probe restores the endpoint at once if only
			// this URL is at fault.
			e.httpErr = err
			e.requestProbe()
		default:
			e.requestProbe()
		}
	})
}
