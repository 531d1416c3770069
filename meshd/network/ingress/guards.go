package ingress

import (
	"cmp"
	"maps"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/internal/workload/routing"
	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/network"
	"colloid.net/meshd/store/schema"
)

// Routes change at once, but instances only as an update proceeds, and an update can fail. An update may remove a guard
// because its program has a login of its own, which the older instances lack. Those therefore keep their guards, and a route
// leads to an instance only if it enforces all of them.

// guards has the line from which a route takes each of the routing.KeptRules.
type guards map[string]workload.Ingress

// add takes a rule from a line. The allow list of a whole site does not replace that of its /admin.
func (g guards) add(rule string, line workload.Ingress) {
	if source, exists := g[rule]; line.Rule(rule) != "" && (!exists || routing.YieldsTo(source, line)) {
		g[rule] = line
	}
}

// A lineage lists the specs that have applied to the instances of one revision; see Workloads.Lineage.
type lineage []*workload.Spec

// guardsOf returns the guards that the instances need on a route. A later spec can add or change one, but not remove it.
func (l lineage) guardsOf(route workload.Ingress) guards {
	g := guards{}
	for _, spec := range l {
		matched := routing.Match(spec.Ingress, route)
		for i, line := range spec.Ingress {
			for _, rule := range routing.KeptRules {
				if isSource := g[rule].Host == line.Host && g[rule].Path == line.Path; i == matched || isSource {
					g.add(rule, line)
				}
			}
		}
	}

	return g
}

// guardedLines returns the lines that have had a guard.
func (l lineage) guardedLines() (lines []workload.Ingress) {
	for _, spec := range l {
		for _, line := range spec.Ingress {
			if line.IsGuarded() {
				lines = append(lines, line)
			}
		}
	}
	return lines
}

// isBypassedBy reports whether a route leads to the instances in a new way, although some of their pages were guarded or had no route.
func (l lineage) isBypassedBy(route workload.Ingress) bool {
	exposesPort := func(line workload.Ingress) bool { return line.Port == route.Port && line.Path == strippedPrefix(line) }
	for _, spec := range l {
		if route.IsAnsweredByEdge() || leadsAlike(spec.Ingress, route) {
			return false
		}
		if slices.ContainsFunc(spec.Ingress, workload.Ingress.IsGuarded) || !slices.ContainsFunc(spec.Ingress, exposesPort) {
			return true
		}
	}

	return false
}

// leadsAlike reports whether some lines take the requests of a route to the same pages as the route itself. Through another host
// name or port, or with another prefix removed, they could reach any page.
func leadsAlike(lines []workload.Ingress, route workload.Ingress) bool {
	at := routing.Match(lines, route)
	if at < 0 {
		return false
	}

	// An update may renumber a port, and an older instance then still gets the requests on its own.
	own := lines[at]
	guardsPort := func(line workload.Ingress) bool { return line.Port == route.Port && line.IsGuarded() }
	turnsToGuardedPort := own.Port != route.Port && slices.ContainsFunc(lines, guardsPort)

	isSameTarget := own.Host == route.Host && strippedPrefix(own) == strippedPrefix(route)
	return isSameTarget && !own.IsAnsweredByEdge() && !turnsToGuardedPort
}

func strippedPrefix(line workload.Ingress) string {
	if line.Rule(workload.RuleStrip) == "true" {
		return line.Path
	}
	return ""
}

// mayServe reports whether the instances may get the requests of a route that has some guards.
func (l lineage) mayServe(route workload.Ingress, enforced guards) bool {
	if len(l) == 0 || l.isBypassedBy(route) {
		return false
	}

	for rule, source := range l.guardsOf(route) {
		if enforced[rule].Rule(rule) != source.Rule(rule) {
			return false
		}
	}
	return true
}

// instance is an instance behind a workload's routes. Its lineage is empty if no route may lead to it.
type instance struct {
	controller.Endpoint
	lineage lineage
}

// instancesOf returns the instances of a workload, and the distinct lineages of those and of the spec in effect.
func (c *Controller) instancesOf(name string, spec *workload.Spec) (instances []instance, lineages []lineage) {
	current := spec.InstanceDigest()
	lineages = []lineage{c.workloads.Lineage(name, current)}

	for _, e := range c.workloads.Endpoints(name) {
		l := lineage(c.workloads.Lineage(name, e.Digest))

		// The records of a dead host stay until an operator forgets it, and must not keep a guard in place for that long.
		m, isMember := c.host.Member(e.Cell)
		isLost := !isMember || m.State == schema.Dead || m.State == schema.Gone || e.State == schema.EndpointExited
		if isLost && e.Digest != current && len(l.guardedLines()) > 0 {
			l = nil
		}

		instances = append(instances, instance{e, l})
		if !slices.ContainsFunc(lineages, func(other lineage) bool { return slices.Equal(l, other) }) {
			lineages = append(lineages, l)
		}
	}

	return instances, lineages
}

// keepGuards returns the routes of the ingress lines with the guards that their instances need.
func (c *Controller) keepGuards(routes []api.Route) []api.Route {
	for key, spec := range c.workloads.Exposed() {
		name := schema.WorkloadName(key)
		instances, lineages := c.instancesOf(name, spec)
		all := slices.Concat(lineages...)
		isSettled := len(lineages) == 1 && slices.Equal(all, lineage{spec})
		if !isSettled {
			routes = c.keepRoutes(routes, name, spec, all.guardedLines())
		}

		var identity []string
		for _, earlier := range all {
			identity = append(identity, earlier.IdentityHeaders()...)
		}
		slices.Sort(identity)
		identity = slices.Compact(identity)

		for i := range routes {
			if routes[i].Workload != name {
				continue
			}

			routes[i].IdentityHeaders = identity
			if !isSettled {
				enforce(&routes[i], instances, lineages)
			}
		}
	}

	return routes
}

// keepRoutes adds a route for each removed line of a workload whose requests another of its routes would now admit.
func (c *Controller) keepRoutes(routes []api.Route, name string, spec *workload.Spec, guarded []workload.Ingress) []api.Route {
	var served []workload.Ingress
	for _, route := range routes {
		served = append(served, workload.Ingress{Host: route.Host, Path: route.Path})
	}

	for _, line := range guarded {
		at := routing.Match(served, line)
		if at < 0 || routes[at].Workload != name || routes[at].Name() == line.Name() {
			continue
		}

		kept := routes[at]
		kept.Host, kept.Path, kept.Port = line.Host, line.Path, line.Port
		kept.Endpoints = c.network.RouteEndpoints(name, spec, line)
		kept.Rules = map[string]string{ // enforce adds the guards
			workload.RuleStrip: cmp.Or(line.Rule(workload.RuleStrip), "false"),
			workload.RuleProbe: workload.ProbeNone,
		}
		routes, served = append(routes, kept), append(served, line)
	}

	return routes
}

// enforce gives a route the guards of some lineages, and withholds the instances for which those are not enough.
func enforce(route *api.Route, instances []instance, lineages []lineage) {
	line := workload.Ingress{Host: route.Host, Path: route.Path, Port: route.Port}
	for _, name := range slices.Sorted(maps.Keys(route.Rules)) {
		line.Rules = append(line.Rules, workload.RouteRule{Name: name, Value: route.Rules[name]})
	}

	enforced := guards{}
	for _, l := range lineages {
		for rule, source := range l.guardsOf(line) {
			enforced.add(rule, source)
		}
	}
	for rule, source := range enforced {
		route.Rules[rule] = source.Rule(rule)
	}

	withheld := map[string]bool{}
	for _, i := range instances {
		withheld[network.EndpointID(i.Cell, i.Slot, i.Digest, route.Port)] = !i.lineage.mayServe(line, enforced)
	}

	// They stay listed, so that the edges still confirm their stops.
	for i, e := range route.Endpoints {
		if withheld[e.ID] {
			route.Endpoints[i].State, route.Endpoints[i].Address = api.EndpointPending, ""
		}
	}
}

// rulesOf returns the value of api.Route.Rules for a line.
func rulesOf(line workload.Ingress) map[string]string {
	rules := map[string]string{}
	for _, rule := range line.Rules {
		rules[rule.Name] = rule.Value
	}
	return rules
}

// lineOf returns the line of a route in the spec in effect, or the zero value.
func (c *Controller) lineOf(route api.Route) workload.Ingress {
	if _, spec := c.workloads.Named(route.Workload); spec != nil {
		for _, line := range spec.Ingress {
			if line.Host == route.Host && line.Path == route.Path {
				return line
			}
		}
	}
	return workload.Ingress{}
}
