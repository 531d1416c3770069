package proxy

import (
	"cmp"
	"maps"
	"net/http/httputil"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"colloid.net/internal/fairshare"
	"colloid.net/internal/notice"
	"colloid.net/ipc/api"
)

// route lives as long as its name, so that requests in flight see the current endpoints.
type route struct {
	name, path string
	kind       api.RouteKind
	proxy      *Proxy
	notices    *notice.Board
	reverse    *httputil.ReverseProxy
	secure     atomic.Bool
	endpoints  atomic.Pointer[[]*endpoint]
	rules      atomic.Pointer[rules]
	identity   atomic.Pointer[[]string]     // api.Route.IdentityHeaders, folded
	senders    atomic.Pointer[[]netip.Addr] // api.Route.AllowedSenders
	families   atomic.Uint32                // api.Route.Families
	owner      atomic.Pointer[owner]
	responses  [5]atomic.Uint64
	waited     atomic.Int64 // for the headers of those responses, in microseconds

	lobby       *lobby
	holdSeconds atomic.Int32
	expected    atomic.Bool               // see api.Route
	served      atomic.Pointer[time.Time] // when it last had an endpoint that took requests
	held        atomic.Int32

	gaps         atomic.Pointer[gaps]
	activeUnsafe atomic.Int32     // requests in flight that cannot be sent again
	stops        map[string]*stop // by ID; belongs to the caller of SetRoutes
	prober       prober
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
	if !slices.EqualFunc(p.configs, routes, admitsAlike) {
		p.changing.Lock()
		defer p.changing.Unlock()
		p.generation++
		p.configs = slices.Clone(routes)
	}

	next, endpoints := table{}, map[endpointKey]*endpoint{}
	restarts := map[[2]string]uint16{} // by workload and ID
	now := time.Now()
	p.stopping, p.changed = nil, nil
	p.setOwners(routes)

	var probes []func() // a probe may need another of the new routes
	for _, config := range routes {
		r := (*p.table.Load())[config.Name()]
		if r == nil {
			r = &route{name: config.Name(), path: config.Path, kind: config.Kind, proxy: p, notices: &p.Notices, lobby: &p.lobby}
			r.reverse = newReverseProxy(r)
			r.served.Store(&now)
			r.gaps.Store(new(gaps))
			r.prober.route = r
		}

		// The gaps come first, because the lobby releases requests as soon as an endpoint is ready.
		hasGapEnded := now.Before(r.gaps.Load().open) && config.Gaps.Open == 0
		r.gaps.Store(r.gaps.Load().updated(now, config.Gaps))

		var list []*endpoint
		for _, e := range config.Endpoints {
			key := endpointKey{config.Workload, e.Replica, e.ID, e.Address, time.Duration(config.TimeoutSeconds) * time.Second, e.ProxyProtocol}
			restarts[[2]string{key.workload, key.id}] = e.Restarts
			if p.endpoints[key] == nil {
				p.endpoints[key] = newEndpoint(key, &p.timing)
			}
			if p.endpoints[key].desiredState() != e.State {
				p.changed = append(p.changed, p.endpoints[key])
			}
			if isAwaited := p.endpoints[key].setDesired(e); isAwaited {
				p.stopping = append(p.stopping, p.endpoints[key])
			}
			if p.endpoints[key].rank.Load() < unreachable {
				r.served.Store(&now)
			}
			list, endpoints[key] = append(list, p.endpoints[key]), p.endpoints[key]
		}

		r.setIdentityHeaders(config.IdentityHeaders)
		r.senders.Store(&config.AllowedSenders)
		r.families.Store(uint32(config.Families))
		r.owner.Store(p.owners[config.Workload])
		if previous := r.rules.Load(); previous == nil || !maps.Equal(previous.source, config.Rules) {
			r.rules.Store(parseRules(config.Rules))
		}

		r.secure.Store(config.TLS != "none")
		r.holdSeconds.Store(int32(config.HoldSeconds))
		r.expected.Store(config.Expected)
		r.endpoints.Store(&list)
		r.closeStreams()
		r.setStops(config.Stops, now)
		probes = append(probes, func() { r.prober.configure(config.ProbeOrder, hasGapEnded) })
		next[config.Name()] = r
	}

	p.sites.Store(next.sites())
	for name, r := range *p.table.Swap(&next) {
		if next[name] == nil {
			r.expected.Store(false) // its held requests fail
			r.prober.configure(api.ProbeOrder{}, false)
		}
	}

	for key, e := range p.endpoints {
		if endpoints[key] == nil {
			// An instance that has crashed may be listed without its address, and must not pass for one that was stopped.
			e.setDesired(api.RouteEndpoint{Restarts: restarts[[2]string{key.workload, key.id}]})
		}
	}

	p.endpoints = endpoints
	for _, configure := range probes {
		configure()
	}
}

func (r *route) setIdentityHeaders(names []string) {
	var folded []string
	for _, name := range names {
		folded = append(folded, foldHeader(name))
	}
	r.identity.Store(&folded)
}

// Withdraw gives the open requests a moment to finish at the instances whose stop is waiting for this edge. It reports
// whether the last SetRoutes has found any. Their hosts stop them once a Report calls them withdrawn, which takes several
// rounds if a request that cannot be sent again is still open.
func (p *Proxy) Withdraw() (hasWithdrawn bool) {
	stopping := p.stopping
	p.stopping = nil

	for began := time.Now(); len(stopping) > 0 || p.table.Load().delaysStops(); {
		time.Sleep(2 * time.Millisecond) // a request may have chosen its endpoint, and not be counted yet
		for _, r := range *p.table.Load() {
			r.confirmStops()
		}

		isQuiet := !slices.ContainsFunc(stopping, (*endpoint).isBusy) && !p.table.Load().delaysStops()
		if isQuiet || time.Since(began) >= p.timing.withdrawal {
			return true
		}
	}

	return false
}

// firstProbeWait is how long Settle waits. An instance that takes longer to accept a connection is left to a later report.
const firstProbeWait = 100 * time.Millisecond

// Settle reports whether the last SetRoutes has changed the state of an instance, and waits briefly for the first probes of such
// instances. The caller should then report to meshd at once, because `colloid up -d` is waiting for that report.
func (p *Proxy) Settle() (hasChanged bool) {
	changed := p.changed
	p.changed = nil

	isUnprobed := func(e *endpoint) bool { return e.rank.Load() == unprobed }
	for began := time.Now(); slices.ContainsFunc(changed, isUnprobed) && time.Since(began) < firstProbeWait; {
		time.Sleep(time.Millisecond)
	}
	return len(changed) > 0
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

// Report returns the endpoint states and counters of a route, and whether it exists. It must not be called concurrently
// with SetRoutes or Withdraw.
func (p *Proxy) Report(name string) (report api.RouteReport, ok bool) {
	r := (*p.table.Load())[name]
	if r == nil {
		return report, false
	}

	report.Held = int(r.held.Load())
	report.States = map[string]string{}
	for _, e := range *r.endpoints.Load() {
		report.States[e.id] = e.state()
	}
	for id, s := range r.stops {
		if s.isConfirmed {
			report.States[id] = api.EndpointWithdrawn
		}
	}

	report.Probe = r.prober.latest()
	report.ResponseSeconds = float64(r.waited.Load()) / 1e6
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

func (r *route) hold() time.Duration { return time.Duration(r.holdSeconds.Load()) * time.Second }

// expectsInstance reports whether it is worth holding requests for longer than briefly.
func (r *route) expectsInstance(now time.Time) bool {
	isCutOff := func(e *endpoint) bool { return e.isCutOff(now, r.hold()) }
	isLongVacant := now.Sub(*r.served.Load()) > r.lobby.timing.vacancy
	return r.expected.Load() && !isLongVacant && !slices.ContainsFunc(*r.endpoints.Load(), isCutOff)
}
