package compose

import (
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"colloid.net/internal/workload"
	"colloid.net/internal/workload/syntax"
)

// route is a service's request to a proxy that watches Docker. No such proxy can work without the Docker socket.
type route struct {
	key        string // of the service, in which it was found
	host, path string
	port       string // "" leaves the choice to the proxy
	hasOptions bool   // the proxy would do more than forward, such as ask for a password
}

// suggestRoutes prints the ingress lines that replace a service's settings for caddy-docker-proxy and nginx-proxy.
// It does not add them, because a route without the proxy's other settings might expose pages that those protect.
func (s *service) suggestRoutes() {
	if s.native()["ingress"] != nil {
		return
	}

	routes := slices.Concat(caddyRoutes(labelsOf(s.ServiceConfig)), s.nginxProxyRoutes())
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
	s.project.Unrouted = append(s.project.Unrouted, s.Name)
	s.warn(routes[0].key, "%s", text)
}

// routeOptions returns the options of a route's ingress line, each after a space.
func (s *service) routeOptions(r route) (options string) {
	if r.port != "" {
		options = " port=" + r.port
	} else if len(s.Ports)+len(s.Expose) == 0 {
		options = " port=PORT" // the proxy would take it from the image
	}

	if isPrivateName(r.host) {
		options += " tls=local"
	}
	return options
}

// isPrivateName reports whether no public CA would issue a certificate for a name.
func isPrivateName(host string) bool {
	last := host[strings.LastIndex(host, ".")+1:]
	return last == host || listed("localhost local lan home internal test arpa", last)
}

func labelsOf(s types.ServiceConfig) map[string]string {
	labels := map[string]string{}
	maps.Copy(labels, s.Labels)
	maps.Copy(labels, orZero(s.Deploy).Labels)
	return labels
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
	caddySite     = regexp.MustCompile(`^caddy(_\d+)?$`)
	caddyUpstream = regexp.MustCompile(`upstreams\D*(\d+)`)
	caddyLogin    = regexp.MustCompile(`^caddy(_\d+)?\..*(basic_?auth|forward_auth)`)
	caddySetting  = regexp.MustCompile(`^caddy(_\d+)?\.`)
	caddyHarmless = regexp.MustCompile(`^caddy(_\d+)?\.(\d+_)?(tls(\.dns)?|(reverse_proxy|encode|header|log)([._].*)?)$`)
)

// checkCaddyGuards refuses routes without any guard in place of labels for caddy-docker-proxy that may have one.
func (s *service) checkCaddyGuards(routes []workload.Ingress) {
	labels := slices.DeleteFunc(sorted(labelsOf(s.ServiceConfig)), func(name string) bool {
		return !caddySetting.MatchString(name) || caddyHarmless.MatchString(name)
	})

	switch login := slices.IndexFunc(labels, caddyLogin.MatchString); {
	case len(routes) == 0 || len(labels) == 0:
	case login >= 0 && !slices.ContainsFunc(routes, workload.Ingress.HasLogin):
		s.fail("labels", "%s asks for a login, but no ingress line does; add auth= or forward_auth=\n  %s", labels[login], removalWarning)
	case !slices.ContainsFunc(routes, workload.Ingress.IsGuarded):
		s.fail("labels", "%s may restrict the site, but no ingress line does; add allow=, auth= or forward_auth=, or remove the labels "+
			"that keep nobody out\n  %s", strings.Join(labels, ", "), removalWarning)
	}
}

// checkNginxProxyGuard refuses a public route to a service that nginx-proxy keeps to private networks.
func (s *service) checkNginxProxyGuard(routes []workload.Ingress) {
	isInternal := len(s.nginxProxyRoutes()) > 0 && orZero(s.Environment["NETWORK_ACCESS"]) == "internal"
	isPublic := func(route workload.Ingress) bool {
		return route.Rule(workload.RuleAllow) == "" || !allowsFewer(route, "")
	}
	if isInternal && slices.ContainsFunc(routes, isPublic) {
		s.fail("environment.NETWORK_ACCESS", "nginx-proxy admits only private networks, but an ingress line is public; add allow= with your networks")
	}
}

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
