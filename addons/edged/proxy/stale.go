package proxy

import (
	"log/slog"
	"time"

	"colloid.net/ipc/api"
)

// DropUnreachable removes the endpoints of other cells that have been unreachable for limit, until the next SetRoutes. It is for an
// edge whose routes are out of date. Such an instance has probably gone, and its host may give the address to another workload,
// which would get this route's visitors without its own guards. The local host starts no other workload meanwhile.
//
// It must not be called concurrently with SetRoutes.
func (p *Proxy) DropUnreachable(localCell string, limit time.Duration) {
	for key, e := range p.endpoints {
		e.mutex.Lock()
		isLost := e.desired.Cell != localCell && e.rank.Load() == unreachable && time.Since(e.ranked) >= limit
		e.mutex.Unlock()
		if !isLost {
			continue
		}

		slog.Warn("dropping an endpoint", "workload", e.workload, "address", e.address, "reason", "it is unreachable, and meshd is down")
		e.setDesired(api.RouteEndpoint{})
		delete(p.endpoints, key)
	}

	for _, r := range *p.table.Load() {
		r.expected.Store(false) // the edge would not learn of a new instance
	}
}

// ServesNoRoute reports whether there are routes, and none has an endpoint that answers.
func (p *Proxy) ServesNoRoute() bool {
	routes := *p.table.Load()
	for _, r := range routes {
		if r.canServe() {
			return false
		}
	}
	return len(routes) > 0
}
