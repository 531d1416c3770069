// Package proxy routes HTTP requests to the instances of workloads, and tracks their health.
package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"net/http"
	"net/http/httputil"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"colloid.net/addons/edged/server"
	"colloid.net/internal/notice"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/clusternet"
)

// Proxy is the http.Handler for all routes.
type Proxy struct {
	// HTTPSPort is the port in redirects to HTTPS. 0 means 443.
	HTTPSPort atomic.Uint32
	// AccessLog, if not nil, receives each request. Entries are dropped while it is full, and counted in Unlogged.
	AccessLog atomic.Pointer[chan Access]
	Unlogged  atomic.Uint64
	// WorkloadShare limits the open requests of one workload while others have routes too. 0 means no limit.
	WorkloadShare atomic.Int64
	// HeldMax limits the requests that wait for an instance. 0 means no limit.
	HeldMax atomic.Int64
	// Containers is the range of the cluster network, which a route's allow list must name to admit it. It is never nil.
	Containers atomic.Pointer[clusternet.Containers]
	// Notices receives the limits that were hit.
	Notices notice.Board

	changing   sync.RWMutex // locked while SetRoutes begins a generation
	generation uint64       // counts the changes of the routes' rules; see admission
	configs    []api.Route  // with which it began

	table     atomic.Pointer[table]
	sites     atomic.Pointer[sites]
	endpoints map[endpointKey]*endpoint
	stopping  []*endpoint       // see Withdraw
	changed   []*endpoint       // see Settle
	owners    map[string]*owner // by workload
	lobby     lobby
	timing    timing
}

// timing holds the durations that tests shorten.
type timing struct {
	brief   time.Duration // how long a request waits while no instance is expected, which bridges late cluster state
	news    time.Duration // how long the cluster may need to report a failure
	vacancy time.Duration // how long a route may lack an instance before none is expected any more
	eject   time.Duration // how long an endpoint may leave all requests unanswered
	answer  time.Duration // the last part of that, which it has to answer a probe
	repeat  time.Duration // the first pause between the repeats of a request after a gap
	probe   time.Duration // the least time between two probes of a route, outside a rollout
	slow    time.Duration // how long a visitor may wait before the route is probed, and a probe before it fails

	withdrawal       time.Duration // how long open requests may delay the stop of their instance
	withdrawalUnsafe time.Duration // the same for those that have no answer yet, and cannot be sent again
}

// Access describes a finished request. It omits the query, which often carries credentials.
type Access struct {
	Client, Method, Host, Path, Protocol string
	Status                               int // 499 if the client left first
	Bytes                                int64
	Duration                             time.Duration
	Err                                  error // why no backend answered
}

const statusClientLeft = 499

// New returns a proxy without routes.
func New() *Proxy {
	p := &Proxy{endpoints: map[endpointKey]*endpoint{}}
	p.timing = timing{
		brief: 3 * time.Second, news: 5 * time.Second, vacancy: workload.IngressHoldSecondsMax * time.Second,
		eject: 30 * time.Second, answer: 5 * time.Second,
		repeat: time.Second, probe: 10 * time.Second, slow: 30 * time.Second,
		withdrawal: workload.WithdrawalWait, withdrawalUnsafe: workload.WithdrawalWaitUnsafe,
	}
	p.Containers.Store(&clusternet.Containers{Range: clusternet.Default})
	p.lobby = lobby{limit: &p.HeldMax, timing: &p.timing, notices: &p.Notices, queues: map[string]*queue{}}
	p.table.Store(new(table))
	p.sites.Store(new(sites))
	return p
}

// ServeHTTP rejects, redirects or forwards a request.
func (p *Proxy) ServeHTTP(writer http.ResponseWriter, r *http.Request) {
	w := &recorder{ResponseWriter: writer}
	defer p.record(w, r, time.Now())

	if !normalizeTarget(r) {
		http.Error(w, "invalid request target", http.StatusBadRequest)
		return
	}

	p.serve(w, r)
	for errors.Is(w.err, errRulesChanged) {
		w.err = nil
		p.serve(w, r)
	}
}

// serve handles a request under the current rules. If those change before the request is sent, it writes no response and
// sets w.err to errRulesChanged.
func (p *Proxy) serve(w *recorder, r *http.Request) {
	w.admission = p.lookUp(r)

	switch route := w.route; {
	case route == nil:
		http.Error(w, "no route for this host and path", http.StatusNotFound)
	case route.kind == api.RouteProxy && server.ArrivalOf(r.Context()).IsTLS:
		// A browser has reused a connection whose certificate covers this host too. It will open another (RFC 9110 section 15.5.20).
		http.Error(w, "this host needs its own connection", http.StatusMisdirectedRequest)
	case w.evadesGuard:
		http.Error(w, "ambiguous spelling of a restricted path", http.StatusBadRequest)
	case r.TLS == nil && route.secure.Load():
		host := Hostname(r.Host)
		if port := int(p.HTTPSPort.Load()); port != 0 && port != 443 {
			host += ":" + strconv.Itoa(port)
		}
		w.Header().Set("Location", "https://"+host+r.URL.RequestURI())
		w.WriteHeader(http.StatusPermanentRedirect)
	case w.rules.refuse(w, r, p.Containers.Load(), *route.senders.Load()):
	default:
		r := p.authorize(w, r, route)
		if r == nil || w.rules.answer(w, r, route.path) {
			return
		}

		// An h2c tunnel would carry requests past the routes and the forwarded headers.
		if strings.Contains(strings.ToLower(r.Header.Get("Upgrade")), "h2") {
			r.Header.Del("Upgrade")
		}

		r = r.WithContext(context.WithValue(r.Context(), generationKey{}, w.generation))
		r.Body = reusableBody{r.Body, w}
		p.forward(w, r, route, route.reverse)
	}
}

// forward passes a request on within the share of its workload. A hung workload thus cannot block the others.
func (p *Proxy) forward(w http.ResponseWriter, r *http.Request, route *route, reverse *httputil.ReverseProxy) {
	owner, share := route.owner.Load(), int(p.WorkloadShare.Load())
	if share == 0 || owner.isAlone.Load() {
		share = math.MaxInt
	}

	report := func() {
		p.Notices.Post(fmt.Sprintf("%s reached its share of %d open requests", owner.workload, share), server.LimitHint)
	}
	server.RequestLimit{Pool: &owner.requests, Size: share, OnFull: report}.Serve(w, r, reverse)
}

func (p *Proxy) record(w *recorder, r *http.Request, start time.Time) {
	route := w.route
	status := cmp.Or(w.status, http.StatusSwitchingProtocols) // which is written to the hijacked connection
	if route != nil {
		route.responses[min(status/100, 5)-1].Add(1)
	}
	if route != nil && !w.answered.IsZero() {
		route.waited.Add(w.answered.Sub(start).Microseconds())
	}
	if route != nil && status >= http.StatusInternalServerError {
		route.prober.doubt()
	}

	if log := p.AccessLog.Load(); log != nil {
		short := func(s string) string { return strings.Clone(s[:min(len(s), 512)]) }
		select {
		case *log <- Access{
			r.RemoteAddr, short(r.Method), short(r.Host), short(r.URL.Path), short(r.Proto), status, w.bytes,
			time.Since(start), w.err,
		}:
		default:
			p.Unlogged.Add(1)
		}
	}
}

func newReverseProxy(r *route) *httputil.ReverseProxy {
	return &httputil.ReverseProxy{
		Transport: r, Rewrite: r.rewrite, ErrorHandler: fail, BufferPool: bufferPool{},
		ErrorLog: slog.NewLogLogger(slog.Default().Handler(), slog.LevelDebug),
	}
}

func (r *route) rewrite(request *httputil.ProxyRequest) {
	request.Out.URL.RawQuery = request.In.URL.RawQuery // ReverseProxy drops parameters with semicolons
	r.setProxyHeaders(request)

	identity, _ := request.In.Context().Value(identityKey{}).(http.Header)
	maps.Copy(request.Out.Header, identity)

	if r.rules.Load().strip && r.path != "" {
		stripPath(request.Out.URL, r.path)
		request.Out.Header["X-Forwarded-Prefix"] = []string{r.path}
	}
}

func fail(w http.ResponseWriter, r *http.Request, err error) {
	w.(*recorder).err = err
	status := http.StatusBadGateway
	switch {
	case errors.Is(err, errRulesChanged):
		return
	case errors.Is(err, server.ErrBody):
		status = http.StatusBadRequest
	case errors.Is(context.Cause(r.Context()), server.ErrCrowded):
		status = http.StatusServiceUnavailable
	case r.Context().Err() != nil || errors.Is(err, errAbandoned):
		status = statusClientLeft
	case errors.Is(err, errNoEndpoint):
		status = http.StatusServiceUnavailable
	case isTimeout(err):
		status = http.StatusGatewayTimeout
	}

	if status < http.StatusInternalServerError {
		http.Error(w, http.StatusText(status), status)
		return
	}

	if errors.Is(err, errLobbyFull) {
		w.Header().Set("Connection", "close") // an idle connection would still count against max_connections
	}
	server.Unavailable(w, r, status, http.StatusText(status))
}

type recorder struct {
	http.ResponseWriter
	admission
	cookies  []string // with which a forward_auth service has renewed the session
	status   int
	answered time.Time // when the status was written
	bytes    int64
	err      error
}

func (r *recorder) Unwrap() http.ResponseWriter { return r.ResponseWriter }

func (r *recorder) WriteHeader(status int) {
	if len(r.cookies) > 0 && status >= http.StatusOK {
		r.Header()["Set-Cookie"] = append(r.cookies, r.Header()["Set-Cookie"]...)
		r.Header().Add("Cache-Control", "private") // a CDN must not give the session to other visitors
	}
	if r.rules != nil {
		r.rules.setHeaders(r.Header())
	}
	if header := r.Header(); header["Content-Type"] == nil {
		header["Content-Type"] = nil // keeps net/http from guessing one
	}
	r.ResponseWriter.WriteHeader(status)
	r.status = status
	r.answered = time.Now()
}

func (r *recorder) Write(p []byte) (int, error) {
	n, err := r.ResponseWriter.Write(p)
	r.bytes += int64(n)
	return n, err
}

type (
	buffer     [32 << 10]byte
	bufferPool struct{}
)

var buffers = sync.Pool{New: func() any { return new(buffer) }}

func (bufferPool) Get() []byte  { return buffers.Get().(*buffer)[:] }
func (bufferPool) Put(b []byte) { buffers.Put((*buffer)(b)) }
