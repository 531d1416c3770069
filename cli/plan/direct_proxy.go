package plan

import (
	"maps"
	"slices"

	"colloid.net/cli/accept"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// EdgeCommand makes all hosts edges.
const EdgeCommand = "colloid cluster policy add edged 'listen http :80' 'listen https :443'"

// HasEdge reports whether any host is an edge, even one that is down.
func HasEdge(status *api.Status) bool { return status.Ingress != nil && len(status.Ingress.Edges) > 0 }

// chooseDirect decides whether a proxy gets its clients without the edge. Only a new proxy does so unasked, because the rules of a
// deployed one may rely on the addresses that it sees.
func (p *planner) chooseDirect(st *Step) {
	old := p.replaced(st).latest()
	switch {
	case !st.Spec.IsProxy() || st.Spec.ProxyProtocol || p.goal.Accepted.Has(accept.BehindEdge):
		st.Spec.Direct = false
	case old != nil && old.IsProxy():
		// It has inherited the choice. A route of its own must not end that unannounced; see checkOwnDirectProxy.
	case old == nil && !st.Origin.isFile():
		st.Spec.Direct = st.Spec.Direct && !p.view.hasRoutes
	default:
		seesAllRoutes := p.view.Operator.Role != trust.RoleDeploy
		st.Spec.Direct = seesAllRoutes && !p.view.hasRoutes
	}
}

// willHaveRoutes reports whether any workload needs an edge once a goal is reached.
func (v *View) willHaveRoutes(goal Goal) bool {
	replaced := map[string]bool{}
	for _, key := range goal.Delete {
		replaced[nameOf(key)] = true
	}

	for _, d := range goal.Workloads {
		if d.Spec.NeedsEdge() {
			return true
		}
		replaced[d.Name()] = true
	}

	for key, stored := range v.Workloads {
		if !replaced[nameOf(key)] && slices.ContainsFunc(stored.Specs, (*workload.Spec).NeedsEdge) {
			return true
		}
	}
	return false
}

// gainsRoute reports whether a step makes a workload need an edge.
func gainsRoute(st *Step) bool {
	hadRoute := slices.ContainsFunc(st.previous, func(old revision) bool { return old.NeedsEdge() })
	return st.isRedefined && st.Spec.NeedsEdge() && !hadRoute
}

// checkOwnDirectProxy refuses a route beside a direct proxy that this command defines, and can therefore put behind the edge.
func checkOwnDirectProxy(j *judge, st *Step) []accept.Refusal {
	for _, proxy := range j.Steps {
		if proxy.Spec.Direct && proxy.Origin.isFile() {
			return []accept.Refusal{{Kind: accept.BehindEdge, Cause: st.Name() + ": " + cmdline.BehindDirectProxy(proxy.Name())}}
		}
	}
	return nil
}

// checkOtherDirectProxy refuses a route beside any other direct proxy.
func checkOtherDirectProxy(j *judge, st *Step) []string {
	for _, key := range slices.Sorted(maps.Keys(j.after)) {
		proxy := FindStep(j.Steps, nameOf(key))
		isDefinedHere := proxy != nil && proxy.Origin.isFile()
		spec := j.after[key]
		if !spec.IsDirectProxy() || isDefinedHere {
			continue
		}

		advice := cmdline.EdgeAdvice(spec.Project)
		if !HasEdge(j.view.Status) {
			advice += "\n  No host is an edge yet, so then run `" + EdgeCommand + "`."
		}
		return fault("%s: %s\n  %s", st.Name(), cmdline.BehindDirectProxy(nameOf(key)), advice)
	}
	return nil
}
