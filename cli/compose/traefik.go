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

const nameEntryPoints = "name your entry points at the top level of the file, as in " + entryPointsExample +
	"; the middlewares that an entry point has in Traefik's own configuration are NOT converted"

// activeLabels returns the service's labels for Traefik, unless they turn Traefik off.
func (s *service) activeLabels() traefikLabels {
	labels := traefikLabelsOf(s.ServiceConfig)
	if strings.EqualFold(labels["enable"], "false") {
		return nil
	}
	return labels
}

// traefik writes the ingress lines for the service's labels, unless the operator has. checkRouters judges both kinds.
func (s *service) traefik() {
	switch labels := s.activeLabels(); {
	case len(labels) == 0:
	case s.native()["ingress"] != nil:
		s.warn("labels", "the service's ingress lines take the place of its labels for Traefik, whose middlewares do not run")
	case s.project.entryPoints == nil:
		s.project.Unrouted = append(s.project.Unrouted, s.Name)
		s.warn("labels", "no proxy reads this, so the service has no URL; to convert Traefik's labels, %s", nameEntryPoints)
	case labels["enable"] == "":
		s.fail("labels", "add traefik.enable=true or traefik.enable=false, because the labels do not show whether Traefik serves this service")
	default:
		s.convertRouters(labels)
	}
}

func (s *service) failLabel(key string, cause any) {
	s.fail("labels", "traefik.%s: %v\n  Change that, or write the service's routes, with their access rules, as ingress lines under %s. %s",
		key, cause, extension, removalWarning)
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
	all := s.routersOf(labels)
	for _, r := range all {
		if r.onlyRedirects {
			continue
		}
		if err := s.addRouter(routes, labels, r); err != nil {
			s.failLabel("http.routers."+r.name, err)
		}
	}

	// The edge redirects to HTTPS by itself. After a failure, a missing route would only be its consequence.
	for _, r := range all {
		if err := checkRedirect(routes, r); err != nil && r.onlyRedirects && len(s.project.problems) == 0 {
			s.failLabel("http.routers."+r.name, err)
		}
	}
}

// localName returns the name under which labels define a middleware or a service. That of another provider matches no label.
func localName(reference string) string {
	return strings.TrimSuffix(strings.TrimSuffix(strings.ToLower(reference), "@docker"), "@swarm")
}

func checkRedirect(routes map[site]convertedRoute, r router) error {
	for _, from := range r.sites {
		isTarget := func(to site) bool {
			return strings.HasPrefix(to.String()+"/", from.String()+"/") && routes[to].tls != "tls=none"
		}
		if !slices.ContainsFunc(slices.Collect(maps.Keys(routes)), isTarget) {
			return fmt.Errorf("it redirects to https://%s, for which the service has no router", from)
		}
	}
	return nil
}

func (s *service) addRouter(routes map[site]convertedRoute, labels traefikLabels, r router) error {
	entry, err := s.project.entryPointOf(r.entryPoints)
	if err != nil {
		return err
	}
	port, err := s.portOfRouter(labels, r.name)
	if err != nil {
		return err
	}

	// Without the label, the entry point may have TLS. HTTPS is the safe guess.
	if strings.EqualFold(labels.ofRouter(r.name, "tls"), "false") {
		entry.tls = "tls=none"
	}

	for _, at := range r.sites {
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
	}
	return nil
}

// warnOfPrefix names the requests that Traefik's router matches, but that a route leaves to another.
func (s *service) warnOfPrefix(at site) {
	if at.path != "" {
		s.warn("labels", "unlike PathPrefix, the route %s matches whole segments, so it NEITHER SERVES NOR GUARDS longer names such as %s-old, "+
			"which stay open if another route serves them; beside a restricted route, the edge refuses only extensions, as in %[2]s.php; "+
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
	return entryPoint{}, errors.New("it is on several entry points whose options differ, and its label entrypoints must choose between them")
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
