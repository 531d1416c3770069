package compose

import (
	"cmp"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/internal/workload/routing"
)

const removalWarning = "Removing a label also removes its protection."

// router is one of Traefik's routers.
type router struct {
	name        string
	sites       []site
	entryPoints []string
	priority    int

	guard         string   // the part that may keep visitors out, or ""
	login         string   // the middleware that asks for a login, or ""
	opaque        string   // like guard, but only a part whose effect the labels do not show
	allowLists    []string // the addresses that each of its middlewares admits
	onlyRedirects bool     // it seems to send all requests to HTTPS
}

// routersOf returns the routers of the service's labels, and refuses those whose sites are unknown.
func (s *service) routersOf(labels traefikLabels) (all []router) {
	for _, name := range labels.names("routers") {
		rule := labels.ofRouter(name, "rule")
		sites, err := parseTraefikRule(rule)
		if err != nil {
			s.fail("labels", "traefik.http.routers.%s: %v\n  Change the rule, or replace the router's labels with ingress lines under %s. %s",
				name, err, extension, removalWarning)
			continue
		}

		priority, _ := strconv.Atoi(labels.ofRouter(name, "priority"))
		r := router{name: name, sites: sites, entryPoints: splitList(labels.ofRouter(name, "entrypoints")), priority: cmp.Or(priority, len(rule))}
		for _, key := range sorted(labels) {
			setting, isOwn := strings.CutPrefix(key, "http.routers."+name+".")
			if isOwn && !harmlessSetting.MatchString(setting) {
				r.guard = "setting " + setting // such as tls.options, which can demand a client's certificate
				r.opaque = r.guard
			}
		}

		middlewares := splitList(labels.ofRouter(name, "middlewares"))
		s.project.readMiddlewares(&r, middlewares)

		hasTLS := strings.EqualFold(labels.ofRouter(name, "tls"), "true") || labels.ofRouter(name, "tls.certresolver") != ""
		r.onlyRedirects = len(middlewares) > 0 && r.guard == "" && !hasTLS
		all = append(all, r)
	}
	return all
}

// harmlessSetting matches the settings of a router that routersOf reads, or that cannot keep a visitor out.
var harmlessSetting = regexp.MustCompile(`^(rule|rulesyntax|priority|entrypoints|service|middlewares|observability\.\w+|tls(\.certresolver|\.domains\S+)?)$`)

// readMiddlewares sets the guard and the login of a router. Only a redirect to HTTPS is known to guard nothing.
func (p *Project) readMiddlewares(r *router, names []string) {
	isRead := map[string]bool{}
	for ; len(names) > 0; names = names[1:] {
		name := names[0]
		if isRead[name] {
			continue
		}
		isRead[name] = true

		settings := p.middleware(name)
		names = append(names, splitList(settings["chain.middlewares"])...)

		isRedirect := settings["redirectscheme.scheme"] == "https"
		for key := range settings {
			kind, _, _ := strings.Cut(key, ".")
			isRedirect = isRedirect && kind == "redirectscheme"
			if listed("basicauth digestauth forwardauth", kind) {
				r.login = name
			}
		}
		if isRedirect {
			continue
		}

		r.guard = "middleware " + name
		addresses := cmp.Or(settings["ipallowlist.sourcerange"], settings["ipwhitelist.sourcerange"])
		if addresses != "" {
			r.allowLists = append(r.allowLists, strings.Join(splitList(addresses), ","))
		} else if settings["chain.middlewares"] == "" {
			r.opaque = r.guard
		}
	}
}

// middleware returns the settings that the labels of any service give a middleware.
func (p *Project) middleware(name string) map[string]string {
	settings := map[string]string{}
	services := p.model.AllServices()
	for _, service := range sorted(services) {
		for key, value := range traefikLabelsOf(services[service]) {
			if setting, isOwn := strings.CutPrefix(key, "http.middlewares."+localName(name)+"."); isOwn {
				settings[setting] = value
			}
		}
	}
	return settings
}

// checkRouters refuses routes that let in a visitor whom Traefik would have kept out. It sees the routes as the edge will,
// whether they were converted or written by hand.
func (s *service) checkRouters(routes []workload.Ingress) {
	labels := s.activeLabels()
	if len(routes) == 0 {
		return
	}
	if unknown := labels.unknown(); len(unknown) > 0 && s.native()["ingress"] != nil {
		s.fail("labels", "these labels may keep visitors out, and Colloid cannot compare them with the ingress lines: %s\n"+
			"  Give the lines the same access rules, and then remove the labels. %s", strings.Join(unknown, ", "), removalWarning)
	}

	if len(labels.names("routers")) == 0 {
		return
	}
	if s.project.entryPoints == nil {
		s.fail("labels", "the ingress lines replace Traefik's routers, and the labels do not show who may reach those; %s\n  %s",
			nameEntryPoints, removalWarning)
		return
	}

	all := s.routersOf(labels)
	for _, r := range all {
		s.checkSites(r, routes)
	}

	for _, route := range routes {
		for _, r := range replacedBy(route, all) {
			if err := s.checkProtection(route, r); err != nil {
				s.fail("labels", "the route %s replaces Traefik's router %s, but %v\n  %s", route.Name(), r.name, err, removalWarning)
			}
		}
	}
}

// knownLabel matches the labels that routersOf reads, or that cannot keep a visitor out of a site.
var knownLabel = regexp.MustCompile(`^(enable|tags|constraint[\w-]*|(docker|swarm|udp|http\.(routers|middlewares|services\.[\w-]+\.loadbalancer))\.\S+)$`)

// unknown returns the full names of the other labels, such as those for Traefik 1.
func (l traefikLabels) unknown() (names []string) {
	// Beside a router for HTTP, one for TCP that names no host carries another protocol, such as SSH.
	mayServeSite := len(l.names("routers")) == 0
	for key, value := range l {
		if strings.HasPrefix(key, "tcp.") && strings.HasSuffix(key, ".rule") && value != "HostSNI(`*`)" {
			mayServeSite = true
		}
	}

	for _, key := range sorted(l) {
		isOtherProtocol := strings.HasPrefix(key, "tcp.") && !mayServeSite
		if !isOtherProtocol && !knownLabel.MatchString(key) {
			names = append(names, "traefik."+key)
		}
	}
	return names
}

// checkSites requires a route for each site of a router. Another route, with other guards, would otherwise serve that site.
func (s *service) checkSites(r router, routes []workload.Ingress) {
	for _, at := range r.sites {
		s.warnOfPrefix(at)

		isWritten := slices.ContainsFunc(routes, func(route workload.Ingress) bool { return route.Name() == at.String() })
		isServed := routing.Match(routes, workload.Ingress{Host: at.host, Path: at.path}) >= 0
		if !isWritten && (isServed || !r.onlyRedirects) {
			s.fail("labels", "the ingress lines do not match Traefik's router %s; add a line for %s\n  %s", r.name, at, removalWarning)
		}
	}
}

// replacedBy returns the routers to which Traefik may have passed the requests of a route.
func replacedBy(route workload.Ingress, all []router) []router {
	// The result is the length of the router's longest path that matches, or -1.
	closeness := func(r router) int {
		length := -1
		for _, at := range r.sites {
			if at.host == route.Host && strings.HasPrefix(route.Path, at.path) {
				length = max(length, len(at.path))
			}
		}
		return length
	}

	matching := slices.DeleteFunc(slices.Clone(all), func(r router) bool { return closeness(r) < 0 })
	if len(matching) == 0 {
		return nil
	}
	closest := slices.MaxFunc(matching, func(a, b router) int { return closeness(a) - closeness(b) })

	// On an entry point with TLS, a router that seems only to redirect serves the site itself.
	hasTarget := slices.ContainsFunc(matching, func(r router) bool { return !r.onlyRedirects && closeness(r) == closeness(closest) })
	return slices.DeleteFunc(matching, func(r router) bool {
		isOutranked := closeness(r) < closeness(closest) && r.priority < closest.priority
		return isOutranked || (r.onlyRedirects && hasTarget)
	})
}

// checkProtection returns the protection of a router that a route lacks.
func (s *service) checkProtection(route workload.Ingress, r router) error {
	entry, err := s.project.entryPointOf(r.entryPoints)
	_, allowed, _ := strings.Cut(s.nameGuardWorkloads(" "+entry.allow), "=")

	switch {
	case err != nil:
		return err
	case allowed != "" && !allowsOnly(route, allowed):
		return fmt.Errorf("that router's entry point is not public; give the ingress line %s", entry.allow)
	case r.login != "" && !route.HasLogin():
		return fmt.Errorf("that router's middleware %s asks for a login; write an ingress line with auth= or forward_auth= under %s", r.login, extension)

	// A converted line can have the allow= of its entry point, which says nothing about the middleware.
	case r.guard != "" && (!route.IsGuarded() || s.native()["ingress"] == nil):
		return fmt.Errorf("that router's %s may restrict the site; write an ingress line with allow=, auth= or forward_auth= under %s, "+
			"or remove the label if it keeps nobody out", r.guard, extension)
	case r.opaque != "" && !route.HasLogin() && !allowsFewer(route, allowed):
		return fmt.Errorf("that router's %s may restrict the site, and allow= admits all who reach its entry point; add auth= or forward_auth=, "+
			"narrow allow=, or remove the label if it keeps nobody else out", r.opaque)
	}

	for _, list := range r.allowLists {
		if !allowsOnly(route, list) {
			return fmt.Errorf("a middleware of that router admits fewer clients; give the ingress line allow=%s", list)
		}
	}
	return nil
}

// allowsFewer reports whether a route's allow list keeps out a client that another list admits. "" admits all.
func allowsFewer(route workload.Ingress, list string) bool {
	return !isSublist(cmp.Or(list, "0.0.0.0/0"), route.Rule(workload.RuleAllow))
}

// allowsOnly reports whether a route has an allow list that admits no client outside another list.
func allowsOnly(route workload.Ingress, list string) bool {
	return isSublist(route.Rule(workload.RuleAllow), list)
}

func isSublist(innerList, outerList string) bool {
	outer, _ := workload.ParseAllowList(outerList) // an invalid list admits nobody
	inner, err := workload.ParseAllowList(innerList)

	isOtherPrefix := func(p netip.Prefix) bool {
		return !slices.ContainsFunc(outer.Prefixes, func(o netip.Prefix) bool { return o.Contains(p.Addr()) && o.Bits() <= p.Bits() })
	}
	isOtherTunnel := func(name string) bool { return !slices.Contains(outer.Workloads, name) }
	return err == nil && !slices.ContainsFunc(inner.Prefixes, isOtherPrefix) && !slices.ContainsFunc(inner.Workloads, isOtherTunnel)
}
