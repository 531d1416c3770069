package proxy

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httputil"
	"slices"
	"strings"
	"sync"
	"time"

	"colloid.net/ipc/api"
)

const (
	probeAgent = "colloid-edge-probe"
	// probeClient is the dummy address of RFC 7600. Applications give privileges to visitors from loopback addresses.
	probeClient  = "192.0.0.8:0"
	probeBodyMax = 1 << 20
	// redirectsMax limits the redirects that a probe follows. A longer chain is no failure: a loop may only need a cookie.
	redirectsMax = 5
)

// prober finds out what the visitors of a route get. It requests a page only when there is a reason to doubt it, and
// its results never affect routing.
type prober struct {
	route *route

	mutex    sync.Mutex
	order    api.ProbeOrder
	result   *api.ProbeResult // of the latest probe; immutable
	isWanted bool
	began    time.Time          // of the latest probe, or zero if the next need not wait
	stepped  time.Time          // when the rollout last took a step
	cancel   context.CancelFunc // of the probe in flight, or nil
}

// configure takes in meshd's order, and starts a probe if one is due. meshd sends an order at least once a second.
func (p *prober) configure(order api.ProbeOrder, hasGapEnded bool) {
	p.mutex.Lock()
	defer p.mutex.Unlock()

	now, timing := time.Now(), p.route.lobby.timing
	hasStepped := order.Rollout != p.order.Rollout
	isFailing := p.result != nil && p.result.Failure != ""
	if hasStepped || order.Instances != p.order.Instances {
		p.isWanted = true
	}

	// A command may be waiting for the result, and a probe in flight says nothing about the new instances.
	if hasStepped || hasGapEnded {
		p.abandon()
	}
	if hasStepped {
		p.stepped = now
	}

	p.order = order
	if order.Path == "" {
		p.result = nil
		return
	}

	interval := timing.probe
	if isRollingOut := now.Sub(p.stepped) < timing.probe; isRollingOut {
		interval = min(interval, probeInterval)
	}

	isInDoubt := p.isWanted || isFailing || order.IsDoubted
	if isInDoubt && p.cancel == nil && now.Sub(p.began) >= interval {
		p.start(now)
	}
}

// abandon cancels the probe in flight, and lets the next one start at once.
func (p *prober) abandon() {
	if p.cancel != nil {
		p.cancel()
		p.cancel = nil
		p.isWanted = true
	}
	p.began = time.Time{}
}

// doubt asks for a probe, because a visitor has got an error or has waited for long.
func (p *prober) doubt() {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.isWanted = true
}

func (p *prober) latest() *api.ProbeResult {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	return p.result
}

// start sends a probe, unless the route has no ready instance. The cluster knows of that without a probe.
func (p *prober) start(now time.Time) {
	e := p.route.probeEndpoint()
	if e == nil {
		return
	}

	ctx, cancel := context.WithCancel(context.Background())
	order := p.order
	p.cancel, p.began, p.isWanted = cancel, now, false

	go func() {
		defer cancel()
		failure := p.route.requestPage(ctx, e, order.Path)

		p.mutex.Lock()
		defer p.mutex.Unlock()

		switch {
		case ctx.Err() != nil:
		case failure != "" && !e.isReady():
			p.abandon()
		default:
			p.cancel = nil
			p.result = &api.ProbeResult{Rollout: order.Rollout, Failure: failure}
			if failure != "" {
				p.result.Seconds = uint8(time.Since(now).Seconds())
			}
		}
	}()
}

// probeEndpoint returns one of the best endpoints that the cluster calls ready, or nil.
func (r *route) probeEndpoint() (best *endpoint) {
	endpoints := *r.endpoints.Load()
	for _, i := range rand.Perm(len(endpoints)) {
		e := endpoints[i]
		if e.isReady() && (best == nil || e.rank.Load() < best.rank.Load()) {
			best = e
		}
	}
	return best
}

func (e *endpoint) isReady() bool {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	return e.desired.State == api.EndpointRouting
}

// requestPage requests a path from an instance as a visitor would, and follows the redirects that stay within the route. It
// returns why that has failed, or "".
func (r *route) requestPage(ctx context.Context, e *endpoint, path string) (failure string) {
	ctx, cancel := context.WithTimeout(ctx, e.probeTimeout())
	defer cancel()

	var visited []string
	for path != "" && len(visited) <= redirectsMax && !slices.Contains(visited, path) {
		visited = append(visited, path)
		path, failure = r.requestOnce(ctx, e, path)
	}
	return failure
}

func (e *endpoint) probeTimeout() time.Duration { return min(e.timing.slow, e.timeout) }

// requestOnce returns the path within the route to which a request is redirected, or why it has failed, or neither.
func (r *route) requestOnce(ctx context.Context, e *endpoint, path string) (next, failure string) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	visit, err := r.newProbe(ctx, path)
	if err != nil {
		return "", err.Error()
	}
	if failure := r.probeAuth(visit); failure != "" {
		return "", failure
	}

	// The query of a redirect can hold a token, and can differ each time.
	path, _, _ = strings.Cut(path, "?")

	request := visit.Clone(ctx)
	r.rewrite(&httputil.ProxyRequest{In: visit, Out: request})
	request.URL.Host = e.address
	request.Close = true

	response, err := e.http1.RoundTrip(request)
	switch {
	case errors.Is(err, errDial) || e.address == "":
		return "", "the edge cannot connect to " + e.workload
	case isTimeout(err):
		return "", fmt.Sprintf("GET %s gets no response within %v", path, e.probeTimeout())
	case err != nil && e.speaksHTTP2():
		return "", "" // as gRPC servers do, which reject HTTP/1
	case err != nil:
		return "", fmt.Sprintf("GET %s gets no valid HTTP response", path)
	}

	// Closing the connection in the middle of a page would put an error into the server's log.
	defer time.AfterFunc(probeInterval, cancel).Stop()
	_, _ = io.CopyN(io.Discard, response.Body, probeBodyMax)
	response.Body.Close()

	// 501 says that the server works, but does not serve GET.
	status := response.StatusCode
	if status < http.StatusInternalServerError || status == http.StatusNotImplemented {
		return r.redirectOf(visit, response), ""
	}
	return "", strings.TrimSpace(fmt.Sprintf("GET %s returns %d %s", path, status, http.StatusText(status)))
}

// redirectOf returns the path and query to which a response sends a visitor, or "" unless this route serves that address.
func (r *route) redirectOf(visit *http.Request, response *http.Response) string {
	target, err := visit.URL.Parse(response.Header.Get("Location"))
	if err != nil || response.StatusCode/100 != 3 || !strings.EqualFold(target.Host, visit.URL.Host) {
		return ""
	}

	isHTTP := target.Scheme == "http" || target.Scheme == "https"
	if !isHTTP || r.proxy.table.Load().find(visit.URL.Host, cmp.Or(target.Path, "/")) != r {
		return ""
	}
	return target.RequestURI()
}

// newProbe returns the request of a visitor of a path.
func (r *route) newProbe(ctx context.Context, path string) (*http.Request, error) {
	visit, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+strings.TrimSuffix(r.name, r.path)+path, nil)
	if err != nil {
		return nil, err
	}

	visit.RemoteAddr = probeClient
	visit.Header = http.Header{"User-Agent": {probeAgent}, "Accept": {"*/*"}}
	if r.secure.Load() {
		visit.TLS = new(tls.ConnectionState)
	}

	return visit, nil
}

// speaksHTTP2 reports whether the instance answers the connection preface of HTTP/2 (RFC 9113 section 3.4).
func (e *endpoint) speaksHTTP2() bool {
	const (
		preface       = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
		emptySettings = "\x00\x00\x00\x04\x00\x00\x00\x00\x00"
		typeOffset    = 3
	)

	conn, err := net.DialTimeout("tcp", e.address, dialTimeout)
	if err != nil {
		return false
	}
	defer conn.Close()

	_ = conn.SetDeadline(time.Now().Add(e.timing.answer))
	_, _ = io.WriteString(conn, preface+emptySettings) // the read fails too

	var header [len(emptySettings)]byte
	_, err = io.ReadFull(conn, header[:])
	return err == nil && header[typeOffset] == emptySettings[typeOffset]
}
