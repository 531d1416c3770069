package proxy

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httputil"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"colloid.net/addons/edged/server"
	"colloid.net/internal/fairshare"
	"colloid.net/internal/notice"
	"colloid.net/ipc/api"
)

const (
	// sendsMax bounds the harm of a request that crashes every instance.
	sendsMax = 3
	// A request without a reachable endpoint waits this long for one, to bridge restarts and late cluster state.
	waitMax      = 3 * time.Second
	waitInterval = 100 * time.Millisecond
)

var errNoEndpoint = errors.New("no instance is ready")

// route lives as long as its name, so that requests in flight see the current endpoints.
type route struct {
	name, path string
	notices    *notice.Board
	reverse    *httputil.ReverseProxy
	secure     atomic.Bool
	endpoints  atomic.Pointer[[]*endpoint]
	rules      atomic.Pointer[rules]
	owner      atomic.Pointer[owner]
	responses  [5]atomic.Uint64
}

// owner counts the open requests of all routes of a workload.
type owner struct {
	workload string
	requests fairshare.Pool
	isAlone  atomic.Bool // no other workload has a route
}

// table holds the routes by name. It is immutable.
type table map[string]*route

// SetRoutes replaces the routes. Requests in flight finish on their endpoints. It must not be called concurrently.
func (p *Proxy) SetRoutes(routes []api.Route) {
	next, endpoints := table{}, map[endpointKey]*endpoint{}
	p.setOwners(routes)
	for _, config := range routes {
		r := (*p.table.Load())[config.Name()]
		if r == nil {
			r = &route{name: config.Name(), path: config.Path, notices: &p.Notices}
			r.reverse = newReverseProxy(r)
		}

		var list []*endpoint
		for _, e := range config.Endpoints {
			key := endpointKey{config.Workload, e.ID, e.Address, time.Duration(config.TimeoutSeconds) * time.Second}
			if p.endpoints[key] == nil {
				p.endpoints[key] = newEndpoint(key, e.State)
			}
			p.endpoints[key].setDesired(e.State)
			list, endpoints[key] = append(list, p.endpoints[key]), p.endpoints[key]
		}

		r.owner.Store(p.owners[config.Workload])
		if previous := r.rules.Load(); previous == nil || !maps.Equal(previous.source, config.Rules) {
			r.rules.Store(parseRules(config.Rules))
		}

		r.secure.Store(config.TLS != "none")
		r.endpoints.Store(&list)
		next[config.Name()] = r
	}

	p.restricted.Store(next.restricted())
	p.table.Store(&next)
	for key, e := range p.endpoints {
		if endpoints[key] == nil {
			e.setDesired("")
		}
	}

	p.endpoints = endpoints
}

func (p *Proxy) setOwners(routes []api.Route) {
	owners := map[string]*owner{}
	for _, config := range routes {
		owners[config.Workload] = cmp.Or(p.owners[config.Workload], owners[config.Workload], &owner{workload: config.Workload})
	}
	for _, o := range owners {
		o.isAlone.Store(len(owners) == 1)
	}
	p.owners = owners
}

// Report returns the endpoint states and counters of a route, and whether it exists.
func (p *Proxy) Report(name string) (report api.RouteReport, ok bool) {
	r := (*p.table.Load())[name]
	if r == nil {
		return report, false
	}

	report.States = map[string]string{}
	for _, e := range *r.endpoints.Load() {
		report.States[e.id] = stateOfRank[e.rank.Load()]
	}

	for i := range r.responses {
		report.Responses[i] = r.responses[i].Load()
	}

	return report, true
}

// Hostname returns the lower-case name in a Host header.
func Hostname(host string) string {
	host, _, _ = strings.Cut(host, ":")
	return strings.ToLower(strings.TrimSuffix(host, "."))
}

// find returns the route with the longest matching path, preferring an exact host to a wildcard. The path is clean.
func (t table) find(host, path string) *route {
	const nameMax = 512 // longer than any route, so that a huge path costs no more
	for name := host + path[:min(len(path), nameMax)]; ; name = name[:strings.LastIndexByte(name, '/')] {
		if r := t[name]; r != nil {
			return r
		} else if len(name) <= len(host) {
			break
		}
	}

	if label, parent, ok := strings.Cut(host, "."); ok && label != "*" && label != "" {
		return t.find("*."+parent, path)
	}

	return nil
}

// pick returns the untried endpoint of the best rank that has the fewest unanswered requests.
func (r *route) pick(tried []*endpoint) (best *endpoint) {
	bestScore, ties := int64(unready)<<32-1, 0
	for _, e := range *r.endpoints.Load() {
		score := int64(e.rank.Load())<<32 | int64(e.active.Load())
		if score > bestScore || e.address == "" || slices.Contains(tried, e) {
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

// RoundTrip tries further endpoints while the request has not been sent, or if it is safe (RFC 9110 section 9.2.1)
// and failed early. A request that failed late is probably slow, and repeating it would multiply the load.
func (r *route) RoundTrip(request *http.Request) (*http.Response, error) {
	safeMethod := request.Method == http.MethodGet || request.Method == http.MethodHead || request.Method == http.MethodOptions
	safe := safeMethod && request.Body == nil
	if request.Body != nil {
		request.Body = io.NopCloser(request.Body) // the transport closes it after a failed dial
	}

	var tried, sent []*endpoint
	start, err := time.Now(), errNoEndpoint
	for len(sent) < sendsMax && request.Context().Err() == nil {
		e := cmp.Or(r.preferred(request, tried), r.pick(tried))
		if e == nil {
			if isTimeout(err) || time.Since(start) > waitMax {
				break
			}
			time.Sleep(waitInterval)
			tried = slices.Clone(sent)
			continue
		}

		var response *http.Response
		began := time.Now()
		response, err = r.send(e, request)
		if err == nil {
			r.setAffinity(request, response, e)
			return response, nil
		}

		tried = append(tried, e)
		if !errors.Is(err, errDial) {
			sent = append(sent, e)
			if !safe || time.Since(began) > e.timeout/2 {
				break
			}
		}

		request = request.Clone(request.Context()) // the failed transport may still be using it
	}

	return nil, err
}

func (r *route) send(e *endpoint, request *http.Request) (*http.Response, error) {
	e.active.Add(1)
	defer e.active.Add(-1)

	transport := e.http1
	if server.IsGRPC(request) {
		transport = e.http2
	}

	request.URL.Scheme, request.URL.Host = "http", e.address
	response, err := transport.RoundTrip(request)
	if isTimeout(err) && !errors.Is(err, errDial) {
		e.update(func() { e.failure, e.hang = err, &hang{transport, request.Host, path.Join("/", r.path, probePath)} })
		e.probeSoon() // restores it at once if only this URL is slow
		r.notices.Post(fmt.Sprintf("a request for %s got no response from %s within %v", r.name, e.workload, e.timeout),
			"if it is meant to take longer, raise timeout= in the ingress line")
	}

	return response, err
}
