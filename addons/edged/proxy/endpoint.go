package proxy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"colloid.net/ipc/api"
)

const (
	dialTimeout   = 2 * time.Second
	probeInterval = time.Second
	// probePath is requested below a route after a timeout. No page should exist there, so a slow one is not run again.
	probePath = ".colloid-probe"
	// earlyResponseWait is how long a response may still be read after the request could not be written.
	earlyResponseWait = 10 * time.Second
)

// errDial marks failures before any part of a request was sent.
var errDial = errors.New("cannot connect")

// rank orders endpoints. A request goes to the best rank that it has not tried, so ejecting all of a route's endpoints,
// which a client could provoke with a slow URL, does not stop the route.
type rank = int32

const (
	routing rank = iota
	unprobed
	draining
	suspected
	failing
	unready // never used
)

var stateOfRank = [...]string{
	routing: api.EndpointRouting, unprobed: api.EndpointPending, draining: api.EndpointDraining,
	suspected: api.EndpointEjected, failing: api.EndpointEjected, unready: api.EndpointPending,
}

type endpointKey struct {
	workload, id, address string
	timeout               time.Duration
}

// endpoint is one port of an instance, with its connections.
type endpoint struct {
	endpointKey
	http1, http2 *http.Transport
	rank, active atomic.Int32
	wake         chan struct{}

	mutex   sync.Mutex
	desired string // the state according to the cluster, or "" once the instance is gone
	probed  bool
	failure error
	hang    *hang
	conns   map[*backendConn]bool
}

// hang records a first-byte timeout. The kernel accepts connections for a hung process, so only an answer ends it.
type hang struct {
	transport  *http.Transport
	host, path string
}

func newEndpoint(key endpointKey, desired string) *endpoint {
	e := &endpoint{endpointKey: key, wake: make(chan struct{}, 1), conns: map[*backendConn]bool{}}
	e.http1, e.http2 = e.newTransport(), e.newTransport()
	e.http2.Protocols = new(http.Protocols)
	e.http2.Protocols.SetUnencryptedHTTP2(true)
	e.update(func() { e.desired = desired })
	go e.watch()
	return e
}

func (e *endpoint) newTransport() *http.Transport {
	return &http.Transport{
		DialContext: e.dial, DisableCompression: true, ResponseHeaderTimeout: e.timeout,
		MaxIdleConnsPerHost: 256, MaxResponseHeaderBytes: 128 << 10,
		// Shorter than the keep-alive of common servers, so that a POST is not sent on a connection that is being closed.
		IdleConnTimeout: 1500 * time.Millisecond,
		HTTP2:           &http.HTTP2Config{MaxReceiveBufferPerStream: 512 << 10},
	}
}

// update applies a change under the lock and derives the rank.
func (e *endpoint) update(change func()) {
	e.mutex.Lock()
	change()
	next, failure := routing, e.failure
	switch {
	case e.desired == "" || e.desired == api.EndpointPending:
		next, e.probed, e.failure, e.hang = unready, false, nil, nil
	case e.desired == api.EndpointDraining:
		next = draining
	case failure != nil:
		next = failing
	case e.desired == api.EndpointEjected:
		next = suspected
	case !e.probed:
		next = unprobed
	}

	previous := e.rank.Swap(next)
	e.mutex.Unlock()
	if next == failing && previous != failing {
		slog.Warn("endpoint ejected", "workload", e.workload, "address", e.address, "error", failure)
	} else if next == routing && previous == failing {
		slog.Info("endpoint restored", "workload", e.workload, "address", e.address)
	}
}

func (e *endpoint) setDesired(desired string) {
	e.update(func() {
		if e.desired != desired {
			e.probeSoon()
		}
		e.desired = desired
	})
}

func (e *endpoint) probeSoon() {
	select {
	case e.wake <- struct{}{}:
	default:
	}
}

// watch probes the endpoint until it is gone and its last request has finished.
func (e *endpoint) watch() {
	for {
		e.mutex.Lock()
		desired, hung, used := e.desired, e.hang, len(e.conns) > 0
		e.mutex.Unlock()
		if desired == "" && !used {
			return
		}
		if desired != api.EndpointPending || used {
			e.probe(desired, hung)
		}

		select {
		case <-e.wake:
		case <-time.After(probeInterval):
		}
	}
}

func (e *endpoint) probe(desired string, hung *hang) {
	conn, err := e.dial(context.Background(), "tcp", e.address)
	if err != nil {
		// A host that lost power resets nothing. Once the cluster agrees, closing the connections lets the waiting
		// requests move on. A refusal is different: a stopping server closes its port and then finishes its requests.
		if (desired == "" || desired == api.EndpointEjected) && !errors.Is(err, syscall.ECONNREFUSED) {
			e.mutex.Lock()
			conns := slices.Collect(maps.Keys(e.conns))
			e.mutex.Unlock()
			for _, c := range conns {
				c.Close()
			}
		}

		return
	}

	conn.Close()
	if hung == nil || hung.answers(e.address) {
		e.update(func() {
			if e.hang == hung {
				e.probed, e.failure, e.hang = true, nil, nil
			}
		})
	}
}

// answers reports whether the backend responds to HEAD, with any status.
func (h *hang) answers(address string) bool {
	response, err := h.transport.RoundTrip(&http.Request{
		Method: http.MethodHead, Host: h.host, URL: &url.URL{Scheme: "http", Host: address, Path: h.path},
		Header: http.Header{"User-Agent": {"colloid-edge-probe"}},
	})
	if err == nil {
		response.Body.Close()
	}
	return !isTimeout(err) // some gRPC servers reset the stream instead
}

func isTimeout(err error) bool {
	timeout, ok := errors.AsType[net.Error](err)
	return ok && timeout.Timeout()
}

func (e *endpoint) dial(context.Context, string, string) (net.Conn, error) {
	conn, err := net.DialTimeout("tcp", e.address, dialTimeout)
	if e.address == "" {
		err = errors.New("this host has no path to the instance; run bpfd on both hosts or publish the port")
	}
	if err != nil {
		e.update(func() { e.failure = err })
		return nil, fmt.Errorf("%w: %w", errDial, err)
	}

	c := &backendConn{Conn: conn, endpoint: e, closed: make(chan struct{})}
	e.mutex.Lock()
	defer e.mutex.Unlock()

	e.conns[c] = true
	return c, nil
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
