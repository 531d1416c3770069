package proxy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"syscall"
	"time"

	"colloid.net/ipc/api"
)

const (
	// probeInterval applies while there is a reason to doubt an endpoint, and urgentInterval while requests are held for it.
	probeInterval  = time.Second
	urgentInterval = 100 * time.Millisecond
	// idleInterval keeps the status of a route true while it has no visitors.
	idleInterval = 30 * time.Second
	// probePath is requested below a route. No page should exist there, so a slow one is not run again.
	probePath = ".colloid-probe"
)

// probeTarget tells how to ask an endpoint for a response. It follows the latest request.
type probeTarget struct {
	transport       *http.Transport
	host, routePath string
}

// requestProbe makes watch probe at once. The caller holds the lock.
func (e *endpoint) requestProbe() {
	e.wantsProbe = true
	e.wakeWatch()
}

func (e *endpoint) wakeWatch() {
	select {
	case e.wake <- struct{}{}:
	default:
	}
}

// urge probes an unreachable endpoint more often, on behalf of held requests.
func (e *endpoint) urge(now time.Time) {
	e.mutex.Lock()
	defer e.mutex.Unlock()

	if e.rank.Load() == unreachable && now.Sub(e.probed) >= urgentInterval {
		e.requestProbe()
	}
}

// watch probes the endpoint when there is a reason, until it is gone and its last request has finished.
func (e *endpoint) watch() {
	for {
		isDue, pause, isOver := e.planProbe(time.Now())
		if isOver {
			return
		}
		if isDue {
			e.probe()
			continue
		}

		select {
		case <-e.wake:
		case <-time.After(pause):
		}
	}
}

// planProbe reports whether a probe is due, and otherwise when to ask again.
func (e *endpoint) planProbe(now time.Time) (isDue bool, pause time.Duration, isOver bool) {
	e.mutex.Lock()
	defer e.mutex.Unlock()

	inUse := len(e.conns) > 0
	if !inUse && e.rank.Load() == unready {
		return false, idleInterval, e.desired.State == ""
	}

	isReady := e.desired.State == api.EndpointRouting
	isSlow := inUse && !e.awaited.IsZero() && now.Sub(e.awaited) >= probeInterval
	mayBeLost := inUse && e.isWithdrawn()
	mayRecover := isReady && e.failure() != nil
	interval := idleInterval
	if isSlow || mayBeLost || mayRecover {
		interval = probeInterval
	}

	pause = interval - now.Sub(e.probed)
	isDue = e.wantsProbe || pause <= 0
	e.wantsProbe = false
	if inUse {
		pause = min(pause, probeInterval) // a request may become slow
	}

	return isDue, pause, false
}

func (e *endpoint) probe() {
	defer e.update(func() { e.probed = time.Now() })

	conn, err := e.connect()
	if err != nil {
		e.closeIfLost(err)
		return
	}
	conn.Close()

	// The kernel accepts connections for a hung process, so only a response shows that it is merely slow.
	e.mutex.Lock()
	isOverdue := !e.awaited.IsZero() && time.Since(e.awaited) >= e.timing.eject-e.timing.answer
	needsAnswer, target := isOverdue || e.httpErr != nil, e.target
	e.mutex.Unlock()

	if needsAnswer {
		e.askForAnswer(target)
	}
}

// closeIfLost closes the connections to an instance whose host is gone, which lets their requests move on. A host that
// lost power resets nothing. A refusal is different: a stopping server closes its port and then finishes its requests.
func (e *endpoint) closeIfLost(dialErr error) {
	e.mutex.Lock()
	clusterAgrees := e.desired.State == "" || e.desired.Suspected
	isLasting := e.rank.Load() == unreachable && time.Since(e.ranked) >= e.timing.eject
	conns := slices.Collect(maps.Keys(e.conns))
	e.mutex.Unlock()

	if errors.Is(dialErr, syscall.ECONNREFUSED) || (!clusterAgrees && !isLasting) {
		return
	}

	for _, c := range conns {
		c.Close()
	}
}

// askForAnswer sends a HEAD request, to which any status will do.
func (e *endpoint) askForAnswer(target probeTarget) {
	ctx, cancel := context.WithTimeout(context.Background(), e.timing.answer)
	defer cancel()

	request := &http.Request{
		Method: http.MethodHead, Host: target.host, Header: http.Header{"User-Agent": {probeAgent}},
		URL: &url.URL{Scheme: "http", Host: e.address, Path: target.routePath + "/" + probePath},
	}
	response, err := target.transport.RoundTrip(request.WithContext(ctx))
	if err == nil {
		response.Body.Close()
	}

	e.update(func() {
		// Some servers reject a request by closing the connection or resetting the stream.
		isRejection := !isTimeout(err) && (e.answered || target.transport == e.http2)
		if err == nil || isRejection {
			e.noteAnswer()
		} else {
			e.httpErr = fmt.Errorf("no HTTP response to a probe: %w", err)
		}
	})
}

// noteAnswer records that the instance is not hung. The caller holds the lock.
func (e *endpoint) noteAnswer() {
	e.answered, e.httpErr = true, nil
	e.awaited = time.Time{}
	if e.active.Load() > 0 {
		e.awaited = time.Now()
	}
}
