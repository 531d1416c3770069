package compose

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
)

// Traefik's labels become routes if the project asks for that. The conversion is all or nothing: if a router with a password
// for /admin were skipped, the router for / would serve those pages to everyone.

const entryPointsExample = "`" + extension + ": {traefik: {websecure: public, lan: allow=192.168.0.0/16}}`"

// entryPoint has the options that the routes of one of Traefik's entry points get. Each is a whole word, or "". The labels do not
// show who can reach an entry point, so the operator has to say that.
type entryPoint struct{ allow, tls string }

var entryPointForm = regexp.MustCompile(`^(?:public|(allow=[\w.:/,=-]+))(?: +(tls=\w+))?$`)

func (p *Project) readEntryPoints(value any) {
	subject, key := "project "+p.Name, extension+".traefik"
	settings, _ := value.(map[string]any)
	if len(settings) == 0 {
		p.fail(subject, key, "expected the entry points to convert, as in "+entryPointsExample)
		return
	}

	p.entryPoints = map[string]entryPoint{}
	for _, name := range sorted(settings) {
		text, _ := settings[name].(string)
		if match := entryPointForm.FindStringSubmatch(text); match != nil {
			p.entryPoints[name] = entryPoint{allow: match[1], tls: match[2]}
		} else {
			p.fail(subject, key+"."+name, "expected public or allow=ADDRESSES, and then optionally tls=; put a list of addresses in quotes")
		}
	}
}

// traefikLabels has a service's labels for Traefik, in lower case and without "traefik.".
type traefikLabels map[string]string

func traefikLabelsOf(s types.ServiceConfig) traefikLabels {
	own, all := traefikLabels{}, labelsOf(s)
	for _, name := range sorted(all) {
		key, isOwn := strings.CutPrefix(strings.ToLower(name), "traefik.")
		if _, isRepeated := own[key]; isRepeated {
			key += " (given twice)" // no such label is convertible
		}
		if isOwn {
			own[key] = strings.TrimSpace(all[name])
		}
	}
	return own
}

// withoutTraefik returns a service without the labels that this file deals with.
func withoutTraefik(s types.ServiceConfig) types.ServiceConfig {
	others := func(labels types.Labels) types.Labels {
		labels = maps.Clone(labels)
		maps.DeleteFunc(labels, func(name, _ string) bool { return strings.HasPrefix(strings.ToLower(name), "traefik.") })
		return labels
	}

	s.Labels = others(s.Labels)
	s.Deploy = new(orZero(s.Deploy))
	s.Deploy.Labels = others(s.Deploy.Labels)
	return s
}

// names returns the names of the routers or the services, sorted.
func (l traefikLabels) names(kind string) []string {
	found := map[string]bool{}
	for key := range l {
		if rest, isOfKind := strings.CutPrefix(key, "http."+kind+"."); isOfKind {
			name, _, _ := strings.Cut(rest, ".")
			found[name] = true
		}
	}
	return sorted(found)
}

func (l traefikLabels) ofRouter(router, setting string) string {
	return l["http.routers."+router+"."+setting]
}

// convertibleLabel matches KEY=VALUE for each label whose whole effect a route has.
var convertibleLabel = regexp.MustCompile(`(?is)^(` + strings.Join([]string{
	`enable=true`,
	`(docker|swarm)\.network=.*`,
	`http\.routers\.[\w-]+\.((rule|entrypoints|service|middlewares|tls\.certresolver)=.*|tls=(true|false))`,
	`http\.services\.[\w-]+\.loadbalancer\.server\.(port=\d+|scheme=http)`,
	`http\.middlewares\.[\w-]+\.redirectscheme\.(scheme=https|permanent=(true|false)|port=443)`,
}, "|") + `)$`)

// traefik adds the routes of the service's labels.
func (s *service) traefik() {
	labels := traefikLabelsOf(s.ServiceConfig)
	isOptedIn, hasOwnRoutes := s.project.entryPoints != nil, s.native()["ingress"] != nil

	switch {
	case len(labels) == 0 || strings.EqualFold(labels["enable"], "false"):
	case hasOwnRoutes && isOptedIn:
		s.checkReplacedRouters(labels)
	case hasOwnRoutes:
		s.warn("labels", "has no effect: the service's ingress lines take the place of its labels for Traefik")
	case !isOptedIn:
		s.warn("labels", "no proxy reads this, so the service has no URL; to convert Traefik's labels, name your entry points "+
			"at the top level of the file, as in %s", entryPointsExample)
	case labels["enable"] == "":
		s.fail("labels", "add traefik.enable=true or traefik.enable=false, because the labels do not show whether Traefik serves this service")
	default:
		s.convertRouters(labels)
	}
}

func (s *service) failLabel(key string, cause any) {
	s.fail("labels", "traefik.%s: %v; change that, or write the service's routes as ingress lines under %s", key, cause, extension)
}

// checkReplacedRouters makes sure that the ingress lines which take the place of a service's labels leave none of its sites to
// another route.
func (s *service) checkReplacedRouters(labels traefikLabels) {
	lines, isList := s.native()["ingress"].([]any)
	if !isList {
		lines = []any{s.native()["ingress"]}
	}

	isWritten := map[string]bool{}
	for _, line := range lines {
		name, _, _ := strings.Cut(strings.TrimSpace(fmt.Sprint(line)), " ")
		isWritten[strings.TrimSuffix(name, "/")] = true
	}

	s.warn("labels", "has no effect: the service's ingress lines take the place of its labels for Traefik, middlewares included")
	for _, router := range labels.names("routers") {
		sites, err := parseTraefikRule(labels.ofRouter(router, "rule"))
		if err != nil || slices.ContainsFunc(sites, func(at site) bool { return !isWritten[at.String()] }) {
			s.fail("labels", "the ingress lines do not match Traefik's router %s; add the missing lines, or remove its labels", router)
		}
		for _, at := range sites {
			s.warnOfPrefix(at)
		}
	}
}

// convertedRoute is what a router does with one of its sites.
type convertedRoute struct {
	entryPoint
	port string
}

func (s *service) convertRouters(labels traefikLabels) {
	for _, key := range sorted(labels) {
		if !convertibleLabel.MatchString(key + "=" + labels[key]) {
			s.failLabel(key, "this label cannot be converted")
		}
	}
	if len(labels.names("routers")) == 0 {
		s.failLabel("enable", "no router has a rule, and Traefik's default rule is unknown")
	}

	routes := map[site]convertedRoute{}
	var redirects []string
	for _, router := range labels.names("routers") {
		onlyRedirects, err := s.onlyRedirects(labels, router)
		if onlyRedirects {
			redirects = append(redirects, router)
		} else if err == nil {
			err = s.addRouter(routes, labels, router)
		}
		if err != nil {
			s.failLabel("http.routers."+router, err)
		}
	}

	// The edge redirects to HTTPS by itself. After a failure, a missing route would only be its consequence.
	for _, router := range redirects {
		if err := checkRedirect(routes, labels.ofRouter(router, "rule")); err != nil && len(s.project.problems) == 0 {
			s.failLabel("http.routers."+router, err)
		}
	}
}

// onlyRedirects reports whether a router sends all its requests to HTTPS. It fails if the router has any other middleware.
func (s *service) onlyRedirects(labels traefikLabels, router string) (bool, error) {
	middlewares := splitList(labels.ofRouter(router, "middlewares"))
	for _, name := range middlewares {
		key := "http.middlewares." + localName(name) + ".redirectscheme.scheme"
		definesIt := func(service string) bool { return traefikLabelsOf(s.project.model.Services[service])[key] == "https" }
		if !slices.ContainsFunc(sorted(s.project.model.Services), definesIt) {
			return false, fmt.Errorf("the middleware %s may guard the site, because this project does not define it as a redirect to HTTPS", name)
		}
	}

	hasTLS := strings.EqualFold(labels.ofRouter(router, "tls"), "true") || labels.ofRouter(router, "tls.certresolver") != ""
	return len(middlewares) > 0 && !hasTLS, nil
}

// localName returns the name under which labels define a middleware or a service. That of another provider matches no label.
func localName(reference string) string {
	return strings.TrimSuffix(strings.TrimSuffix(strings.ToLower(reference), "@docker"), "@swarm")
}

func checkRedirect(routes map[site]convertedRoute, rule string) error {
	sites, err := parseTraefikRule(rule)
	for _, from := range sites {
		isTarget := func(to site) bool {
			return strings.HasPrefix(to.String()+"/", from.String()+"/") && routes[to].tls != "tls=none"
		}
		if !slices.ContainsFunc(slices.Collect(maps.Keys(routes)), isTarget) {
			return fmt.Errorf("it redirects to https://%s, for which the service has no router", from)
		}
	}
	return err
}

func (s *service) addRouter(routes map[site]convertedRoute, labels traefikLabels, router string) error {
	sites, err := parseTraefikRule(labels.ofRouter(router, "rule"))
	if err != nil {
		return err
	}
	entry, err := s.project.entryPointOf(splitList(labels.ofRouter(router, "entrypoints")))
	if err != nil {
		return err
	}
	port, err := s.portOfRouter(labels, router)
	if err != nil {
		return err
	}

	// Without the label, the entry point may have TLS. HTTPS is the safe guess.
	if strings.EqualFold(labels.ofRouter(router, "tls"), "false") {
		entry.tls = "tls=none"
	}

	for _, at := range sites {
		route := convertedRoute{entry, port}
		if route.tls == "" && isPrivateName(at.host) {
			route.tls = "tls=local"
		}
		if other, isTaken := routes[at]; isTaken && other != route {
			return fmt.Errorf("another router serves %s differently, but a site can have only one route", at)
		}

		routes[at] = route
		line := s.nameGuardWorkloads(fmt.Sprintf("%s port=%s %s %s", at, port, route.tls, route.allow))
		s.put("labels", "ingress", strings.Fields(line)...)
		s.warnOfPrefix(at)
	}
	return nil
}

// warnOfPrefix names the requests that Traefik's router matches, but that a route leaves to another.
func (s *service) warnOfPrefix(at site) {
	if at.path != "" {
		s.warn("labels", "unlike PathPrefix, the route %s matches whole segments, so it NEITHER SERVES NOR GUARDS paths such as %s.php; "+
			"give those paths routes of their own", at, at.path)
	}
}

// entryPointOf returns the options for a router's entry points. A router that names none is on all of them.
func (p *Project) entryPointOf(names []string) (entryPoint, error) {
	var found []entryPoint
	for name, entry := range p.entryPoints {
		if len(names) == 0 || slices.Contains(names, name) {
			found = append(found, entry)
		}
	}

	switch len(slices.Compact(found)) {
	case 0:
		return entryPoint{}, fmt.Errorf("its entry point %s is not listed under %s.traefik", strings.Join(names, ", "), extension)
	case 1:
		return found[0], nil
	}
	return entryPoint{}, errors.New("it is on several entry points whose options differ")
}

func (s *service) portOfRouter(labels traefikLabels, router string) (string, error) {
	defined, name := labels.names("services"), localName(labels.ofRouter(router, "service"))
	if name == "" && len(defined) == 1 {
		name = defined[0]
	}
	if (name != "" || len(defined) > 0) && !slices.Contains(defined, name) {
		return "", errors.New("its service must be one that the labels of this container define")
	}
	if port := labels["http.services."+name+".loadbalancer.server.port"]; port != "" {
		return port, nil
	}

	ports := slices.Clone(s.Expose)
	for _, port := range s.Ports {
		ports = append(ports, fmt.Sprint(port.Target))
	}
	if len(slices.Compact(ports)) != 1 {
		return "", errors.New("its port is unknown without the label traefik.http.services.NAME.loadbalancer.server.port")
	}
	return strings.TrimSuffix(ports[0], "/tcp"), nil
}
