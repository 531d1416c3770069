package compose

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"colloid.net/internal/workload/syntax"
)

// route is a service's request to a proxy that watches Docker. No such proxy can work without the Docker socket.
type route struct {
	key        string // of the service, in which it was found
	host, path string
	port       string // "" leaves the choice to the proxy
	hasOptions bool   // the proxy would do more than forward, such as ask for a password
}

// suggestRoutes prints the ingress lines that replace a service's settings for Traefik, caddy-docker-proxy and nginx-proxy.
// It does not add them, because a route without the proxy's other settings might expose pages that those protect.
func (s *service) suggestRoutes() {
	if s.native()["ingress"] != nil {
		return
	}

	labels := map[string]string{}
	maps.Copy(labels, s.Labels)
	maps.Copy(labels, s.Deploy.Labels)
	routes := slices.Concat(traefikRoutes(labels), caddyRoutes(labels), s.nginxProxyRoutes())
	if len(routes) == 0 {
		return
	}

	var lines []string
	seen := map[string]bool{}
	for _, r := range routes {
		name := r.host + strings.TrimSuffix(r.path, "/")
		if !seen[name] {
			seen[name] = true
			lines = append(lines, strconv.Quote(syntax.Quote(name)+s.routeOptions(r)))
		}
	}

	text := "no proxy reads this, so the service has no URL; add `" + extension + ": {ingress: [" + strings.Join(lines, ", ") + "]}`"
	if slices.ContainsFunc(routes, func(r route) bool { return r.hasOptions }) {
		text += "; that leaves out the proxy's other settings, such as PASSWORDS AND REDIRECTS: see the options of ingress"
	}
	s.warn(routes[0].key, "%s", text)
}

// routeOptions returns the options of a route's ingress line, each after a space.
func (s *service) routeOptions(r route) (options string) {
	if r.port != "" {
		options = " port=" + r.port
	} else if len(s.Ports)+len(s.Expose) == 0 {
		options = " port=PORT" // the proxy would take it from the image
	}

	last := r.host[strings.LastIndex(r.host, ".")+1:]
	if last == r.host || listed("localhost local lan home internal test arpa", last) {
		options += " tls=local"
	}
	return options
}

var (
	guardOption  = regexp.MustCompile(`\s"?(forward_auth|allow)=\S+`)
	guardService = regexp.MustCompile(`(forward_auth="?|workload=)([\w.-]+)`)
)

// nameGuardWorkloads replaces the names of services in an ingress line's forward_auth= and allow= with those of their workloads.
func (s *service) nameGuardWorkloads(line string) string {
	rename := func(reference string) string {
		parts := guardService.FindStringSubmatch(reference)
		return parts[1] + s.workloadNames(parts[2])
	}
	return guardOption.ReplaceAllStringFunc(line, func(option string) string { return guardService.ReplaceAllStringFunc(option, rename) })
}

var (
	traefikRule    = regexp.MustCompile(`(?i)^traefik\.http\.routers\.([^.]+)\.rule$`)
	traefikPort    = regexp.MustCompile(`(?i)^traefik\.http\.services\.[^.]+\.loadbalancer\.server\.port$`)
	traefikMatcher = regexp.MustCompile(`(\w+)\(([^)]*)\)`)
)

// traefikRoutes reads the labels of Traefik.
func traefikRoutes(labels map[string]string) (routes []route) {
	if labels["traefik.enable"] == "false" {
		return nil
	}

	var anyPort string
	for _, name := range sorted(labels) {
		if traefikPort.MatchString(name) {
			anyPort = cmp.Or(anyPort, labels[name])
		}
	}

	for _, name := range sorted(labels) {
		match := traefikRule.FindStringSubmatch(name)
		if match == nil {
			continue
		}

		router := "traefik.http.routers." + match[1]
		service := cmp.Or(labels[router+".service"], match[1])
		port := cmp.Or(labels["traefik.http.services."+service+".loadbalancer.server.port"], anyPort)
		for _, r := range parseTraefikRule(labels[name]) {
			r.port = port
			r.hasOptions = r.hasOptions || labels[router+".middlewares"] != ""
			routes = append(routes, r)
		}
	}

	// Version 1 has one rule, such as "Host:example.com,www.example.com".
	rule, rest, _ := strings.Cut(labels["traefik.frontend.rule"], ";")
	_, path, _ := strings.Cut(rest, "PathPrefix:")
	if hosts, found := strings.CutPrefix(rule, "Host:"); found {
		for _, host := range splitList(hosts) {
			routes = append(routes, route{key: "labels", host: host, path: path, port: labels["traefik.port"], hasOptions: true})
		}
	}

	return routes
}

// parseTraefikRule returns the routes of a rule such as "Host(`a.example`) && (PathPrefix(`/api`) || PathPrefix(`/ws`))".
// It does not evaluate the operators: a path belongs to the hosts that were named last.
func parseTraefikRule(rule string) (routes []route) {
	var hosts, paths []string
	hasOtherMatchers := strings.Contains(rule, "!")
	flush := func() {
		if len(paths) == 0 {
			paths = []string{""}
		}
		for _, host := range hosts {
			for _, path := range paths {
				routes = append(routes, route{key: "labels", host: host, path: path})
			}
		}
		hosts, paths = nil, nil
	}

	for _, at := range traefikMatcher.FindAllStringSubmatchIndex(rule, -1) {
		matcher, arguments := rule[at[2]:at[3]], splitList(rule[at[4]:at[5]])
		isNegated := strings.HasSuffix(strings.TrimRight(rule[:at[0]], " ("), "!")
		switch {
		case isNegated:
		case matcher == "Host":
			if len(hosts) > 0 && len(paths) > 0 {
				flush()
			}
			hosts = append(hosts, arguments...)
		case matcher == "PathPrefix" || matcher == "Path":
			paths = append(paths, arguments...)
		default:
			hasOtherMatchers = true
		}
	}
	flush()

	for i := range routes {
		routes[i].hasOptions = hasOtherMatchers
	}
	return routes
}

var (
	caddySite     = regexp.MustCompile(`^caddy(_\d+)?$`)
	caddyUpstream = regexp.MustCompile(`upstreams\D*(\d+)`)
)

// caddyRoutes reads the labels of caddy-docker-proxy.
func caddyRoutes(labels map[string]string) (routes []route) {
	for _, site := range sorted(labels) {
		if !caddySite.MatchString(site) {
			continue
		}

		r := route{key: "labels"}
		if match := caddyUpstream.FindStringSubmatch(labels[site+".reverse_proxy"]); match != nil {
			r.port = match[1]
		}
		r.hasOptions = slices.ContainsFunc(sorted(labels), func(name string) bool {
			return strings.HasPrefix(name, site+".") && name != site+".reverse_proxy"
		})

		for _, address := range splitList(labels[site]) {
			r.host = strings.TrimPrefix(strings.TrimPrefix(address, "http://"), "https://")
			routes = append(routes, r)
		}
	}

	return routes
}

// nginxProxyRoutes reads the variables of nginx-proxy.
func (s *service) nginxProxyRoutes() (routes []route) {
	variable := func(name string) string { return orZero(s.Environment[name]) }
	for _, host := range splitList(variable("VIRTUAL_HOST")) {
		routes = append(routes, route{key: "environment.VIRTUAL_HOST", host: host, path: variable("VIRTUAL_PATH"), port: variable("VIRTUAL_PORT")})
	}
	return routes
}

// splitList returns the items of a list with commas or spaces, without their quotes.
func splitList(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return strings.ContainsRune(", `\"'", r) })
}
