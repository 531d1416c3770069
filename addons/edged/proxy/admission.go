package proxy

import (
	"errors"
	"io"
	"maps"
	"net/http"
	"path"
	"slices"

	"colloid.net/ipc/api"
)

// A request can wait for minutes between its admission and its instance. By then, its route may have a guard, or lead to an
// older instance that relies on one. A request is therefore sent only under the rules that have admitted it, and is otherwise
// admitted again.

// errRulesChanged ends an attempt before its next send. The request's body is still unread.
var errRulesChanged = errors.New("the rules of the routes have changed")

// admission is a request's route under one generation of the rules.
type admission struct {
	generation  uint64
	route       *route // or nil
	rules       *rules // nil without a route
	evadesGuard bool
}

// generationKey is the context key of a request's admission.generation.
type generationKey struct{}

// lookUp finds the route of a request.
func (p *Proxy) lookUp(r *http.Request) admission {
	p.changing.RLock()
	defer p.changing.RUnlock()

	host := Hostname(r.Host)
	a := admission{generation: p.generation, route: p.table.Load().find(host, path.Clean("/"+r.URL.Path))}
	if a.route == nil {
		a.route = p.ownProxy(r.Context(), host)
	}
	if a.route != nil {
		a.rules = a.route.rules.Load()
		a.evadesGuard = p.sites.Load().evadesGuard(host, r.URL, a.route)
	}

	return a
}

// isOutdated reports whether the rules have changed since a visitor's request was admitted.
func (p *Proxy) isOutdated(r *http.Request) bool {
	p.changing.RLock()
	defer p.changing.RUnlock()

	generation, isVisit := r.Context().Value(generationKey{}).(uint64)
	return isVisit && generation != p.generation
}

// admitsAlike reports whether two configurations of a route let the same requests reach the same workload.
func admitsAlike(a, b api.Route) bool {
	isSameRoute := a.Name() == b.Name() && a.Workload == b.Workload
	return isSameRoute && maps.Equal(a.Rules, b.Rules) && slices.Equal(a.IdentityHeaders, b.IdentityHeaders)
}

// reusableBody is the body of a request that httputil.ReverseProxy must leave open for a second admission.
type reusableBody struct {
	io.ReadCloser
	response *recorder
}

func (b reusableBody) Close() error {
	if errors.Is(b.response.err, errRulesChanged) {
		return nil
	}
	return b.ReadCloser.Close()
}
