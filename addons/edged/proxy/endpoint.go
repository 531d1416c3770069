package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"colloid.net/ipc/api"
)

const (
	dialTimeout = 2 * time.Second
	// earlyResponseWait is how long a response may still be read after the request could not be written.
	earlyResponseWait = 10 * time.Second

	// idleTimeout is shorter than the keep-alive of common servers, so that no request is sent on a connection that is being closed.
	idleTimeout = 1500 * time.Millisecond
	// unsafeIdleTimeout applies to the requests that cannot be sent again. A connection to a host that has lost power looks
	// healthy, and such a request would be lost in it. On a new connection only the handshake fails, and the request is held.
	unsafeIdleTimeout = 50 * time.Millisecond
)

var (
	// errDial marks failures before any part of a request was sent.
	errDial   = errors.New("cannot connect")
	errNoPath = errors.New("this host has no path to the instance; run bpfd on both hosts or publish the port")
)

// rank orders endpoints. A request goes to the best rank that it may use, so ejecting all of a route's endpoints, which
// a client could provoke with a slow URL, does not stop the route.
type rank = int32

const (
	routing rank = iota
	unprobed
	draining
	suspected // accepts connections, although its cell seems to have failed
	silent    // accepts connections, but does not answer
	// The remaining ranks get no requests.
	unreachable
	unready
)

type endpointKey struct {
	workload, replica, id, address string
	timeout                        time.Duration
	proxyProtocol                  bool
}

// endpoint is one port of an instance, with its connections.
type endpoint struct {
	endpointKey
	timing       *timing
	http1, http2 *http.Transport
	http1Unsafe  *http.Transport // see unsafeIdleTimeout
	rank, active atomic.Int32
	activeUnsafe atomic.Int32 // of the active requests, those that cannot be sent again
	bodies       atomic.Int32 // of responses that are still being passed on, except for streams
	wake         chan struct{}

	mutex sync.Mutex
	conns map[*backendConn]bool

	streams      context.Context // see watchStream
	closeStreams context.CancelFunc

	// The cluster's view.
	desired   api.RouteEndpoint // its State is "" once the instance is gone
	withdrawn time.Time         // when isWithdrawn last ceased to hold

	// The edge's observations since the instance became ready.
	ranked           time.Time // when the rank last changed
	connected        bool      // a connection has succeeded, also since the cell came under suspicion
	answered         bool      // it has sent an HTTP response
	dialErr, httpErr error     // why it is unreachable, and why it is silent
	awaited          time.Time // since when requests have waited without any response, or zero
	target           probeTarget
	probed           time.Time // end of the last probe
	wantsProbe       bool
}

func newEndpoint(key endpointKey, timing *timing) *endpoint {
	e := &endpoint{endpointKey: key, timing: timing, wake: make(chan struct{}, 1), conns: map[*backendConn]bool{}}
	e.http1, e.http2 = e.newTransport(idleTimeout), e.newTransport(idleTimeout)
	e.http1Unsafe = e.newTransport(unsafeIdleTimeout)
	e.streams, e.closeStreams = context.WithCancel(context.Background())
	e.http2.Protocols = new(http.Protocols)
	e.http2.Protocols.SetUnencryptedHTTP2(true)
	e.setDesired(api.RouteEndpoint{State: api.EndpointPending})
	go e.watch()
	return e
}

func (e *endpoint) newTransport(idle time.Duration) *http.Transport {
	return &http.Transport{
		DialContext: e.dial, DisableCompression: true, ResponseHeaderTimeout: e.timeout,
		MaxIdleConnsPerHost: 256, MaxResponseHeaderBytes: 128 << 10,
		IdleConnTimeout: idle,
		HTTP2:           &http.HTTP2Config{MaxReceiveBufferPerStream: 512 << 10},
	}
}

// update applies a change under the lock and derives the rank.
func (e *endpoint) update(change func()) {
	e.mutex.Lock()
	wasFailing := e.failure() != nil
	change()

	next := e.deriveRank()
	if next == unready {
		e.connected, e.answered = false, false
		e.dialErr, e.httpErr = nil, nil
	}
	if e.rank.Swap(next) != next {
		e.ranked = time.Now()
	}

	failure := e.failure()
	e.mutex.Unlock()

	if failure != nil && !wasFailing {
		slog.Warn("endpoint ejected", "workload", e.workload, "address", e.address, "error", failure)
	} else if wasFailing && next == routing {
		slog.Info("endpoint restored", "workload", e.workload, "address", e.address)
	}
}

func (e *endpoint) failure() error { return cmp.Or(e.dialErr, e.httpErr) }

func (e *endpoint) deriveRank() rank {
	switch d := e.desired; {
	case d.State == "" || d.State == api.EndpointPending || d.Stopping:
		return unready // a server that is shutting down may answer with errors, or exit before it answers
	case e.dialErr != nil || (d.Suspected && !e.connected):
		return unreachable
	case e.httpErr != nil:
		return silent
	case d.State == api.EndpointDraining:
		return draining
	case d.Suspected:
		return suspected
	case !e.connected:
		return unprobed
	}

	return routing
}

// state returns the endpoint's state for status.
func (e *endpoint) state() string {
	e.mutex.Lock()
	defer e.mutex.Unlock()

	switch rank := e.rank.Load(); {
	case e.desired.Stopping && !e.delaysStop():
		return api.EndpointWithdrawn
	case rank == draining && e.isBusy():
		return api.EndpointFinishing
	case e.desired.Stopping || e.desired.State == api.EndpointDraining:
		return api.EndpointDraining
	case rank == routing:
		return api.EndpointRouting
	case rank == unprobed || rank == unready:
		return api.EndpointPending
	}

	return api.EndpointEjected
}

func (e *endpoint) desiredState() string {
	e.mutex.Lock()
	defer e.mutex.Unlock()

	return e.desired.State
}

// isBusy reports whether the instance has open requests other than streams.
func (e *endpoint) isBusy() bool { return e.active.Load() > 0 || e.bodies.Load() > 0 }

// delaysStop reports whether a stopping instance must first answer a request. Many servers exit at once on their stop
// signal. The caller holds the mutex.
func (e *endpoint) delaysStop() bool {
	return e.desired.Stopping && e.activeUnsafe.Load() > 0 && time.Since(e.ranked) < e.timing.withdrawalUnsafe
}

// setDesired takes in the cluster's view. An empty State means that the instance is gone.
// It reports whether the instance's stop is waiting for this edge.
func (e *endpoint) setDesired(desired api.RouteEndpoint) (isAwaited bool) {
	e.update(func() {
		if e.desired == desired {
			isAwaited = e.delaysStop()
			return
		}

		isAwaited = desired.Stopping && !e.desired.Stopping
		if e.isWithdrawn() {
			e.withdrawn = time.Now()
		}
		if desired.Suspected && !e.desired.Suspected {
			e.connected = false // an idle connection to a dead host would swallow a request
		}
		if desired.State == api.EndpointRouting && e.streams.Err() != nil {
			e.streams, e.closeStreams = context.WithCancel(context.Background()) // a new instance has the same address
		}
		if desired.State == "" {
			desired.Restarts = max(desired.Restarts, e.desired.Restarts) // a crash stays known; see breakage
		}

		e.desired = desired
		e.requestProbe()
	})

	return isAwaited
}

// isWithdrawn reports whether the cluster is stopping the instance, has stopped it, or has lost its cell.
func (e *endpoint) isWithdrawn() bool {
	return e.desired.State == "" || e.desired.State == api.EndpointDraining || e.desired.Suspected
}

// isCutOff reports whether the cluster still calls the instance ready, although this edge has been unable to connect for
// longer than the cluster needs to notice a failure. No successor will then come. An instance that has only ever
// refused gets startTime instead, because its health check may pass before it listens.
func (e *endpoint) isCutOff(now time.Time, startTime time.Duration) bool {
	e.mutex.Lock()
	defer e.mutex.Unlock()

	limit := e.timing.news
	if !e.connected && errors.Is(e.dialErr, syscall.ECONNREFUSED) {
		limit = startTime
	}

	return e.desired.State == api.EndpointRouting && e.dialErr != nil && now.Sub(e.ranked) > limit
}

// connect opens a connection and notes the result.
func (e *endpoint) connect() (net.Conn, error) { return e.connectWith(net.Dialer{}) }

func (e *endpoint) connectWith(dialer net.Dialer) (conn net.Conn, err error) {
	dialer.Timeout = dialTimeout
	if e.address == "" {
		err = errNoPath
	} else {
		conn, err = dialer.Dial("tcp", e.address)
	}

	e.update(func() {
		e.dialErr = err
		e.connected = e.connected || err == nil
		if err != nil || len(e.conns) == 0 {
			e.wakeWatch()
		}
		if err == nil {
			c := &backendConn{Conn: conn, endpoint: e, closed: make(chan struct{})}
			e.conns[c] = true
			conn = c
		}
	})

	return conn, err
}

func (e *endpoint) dial(context.Context, string, string) (net.Conn, error) {
	conn, err := e.connect()
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errDial, err)
	}
	return conn, nil
}

func isTimeout(err error) bool {
	timeout, ok := errors.AsType[net.Error](err)
	return ok && timeout.Timeout()
}

type backendConn struct {
	net.Conn
	endpoint *endpoint
	closed   chan struct{}
}

// Write has a deadline because the first-byte timeout starts only after the request has been written.
func (c *backendConn) Write(p []byte) (int, error) {
	_ = c.SetWriteDeadline(time.Now().Add(c.endpoint.timeout))
	n, err := c.Conn.Write(p)
	if errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET) {
		// The backend may have rejected an upload without reading it. The transport would report this error instead.
		select {
		case <-c.closed:
		case <-time.After(earlyResponseWait):
		}
	}

	return n, err
}

// CloseWrite passes on the end of a client's data on an upgraded connection. Without it, the proxy would close both
// directions and lose the rest of the response.
func (c *backendConn) CloseWrite() error { return c.Conn.(*net.TCPConn).CloseWrite() }

func (c *backendConn) Close() error {
	c.endpoint.mutex.Lock()
	if c.endpoint.conns[c] {
		delete(c.endpoint.conns, c)
		close(c.closed)
	}
	c.endpoint.mutex.Unlock()
	return c.Conn.Close()
}
