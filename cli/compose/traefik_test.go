package compose

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
)

// behindTraefik returns a project whose site a.example works, with further labels. They have ' for `, and lack "traefik.http.".
func behindTraefik(optIn, keys string, labels ...string) string {
	all := map[string]string{"traefik.enable": "true"}
	site := []string{"routers.a.rule=Host('a.example')", "routers.a.entrypoints=https", "services.a.loadBalancer.server.port=80"}
	for _, label := range append(site, labels...) {
		key, value, _ := strings.Cut(label, "=")
		if !strings.HasPrefix(key, "traefik.") {
			key = "traefik.http." + key
		}
		all[key] = strings.ReplaceAll(value, "'", "`")
	}

	encoded, _ := json.Marshal(all)
	return fmt.Sprintf("%s\nservices: {web: {image: a, %s labels: %s}}", optIn, keys, encoded)
}

const (
	optIn       = "x-colloid: {traefik: {https: public, lan: allow=10.1.0.0/16}}"
	adminRouter = "routers.b.rule=Host('a.example')&&PathPrefix('/admin') "
	redirect    = "middlewares.tls.redirectscheme.scheme=https routers.b.middlewares=tls@docker routers.b.entrypoints=http "
)

func TestTraefikLabelsBecomeRoutes(t *testing.T) {
	for labels, want := range map[string]string{
		"routers.a.tls.certResolver=le traefik.docker.network=proxy":         "a.example port=80",
		redirect + "routers.b.rule=Host('a.example')":                        "a.example port=80",
		adminRouter + "routers.b.entrypoints=lan":                            "a.example port=80; a.example/admin port=80 allow=10.1.0.0/16",
		"routers.a.rule=Host('a.example')||Host('b.lan')&&PathPrefix('/x/')": "a.example port=80; b.lan/x port=80 tls=local",
		"routers.a.rule=PathPrefix('/x')&&(Host('a.example','B.example'))":   "a.example/x port=80; b.example/x port=80",
		"routers.a.service=b services.b.loadbalancer.server.port=81":         "a.example port=81",
		"traefik.enable=false": "",
	} {
		text, warnings, problems := convert(t, behindTraefik(optIn, "", strings.Fields(labels)...), nil)
		var routes []string
		for line := range strings.Lines(text) {
			if route, isRoute := strings.CutPrefix(strings.TrimSpace(line), "ingress "); isRoute {
				routes = append(routes, route)
			}
		}

		if strings.Join(routes, "; ") != want || problems != "" || strings.Contains(warnings, "no effect") {
			t.Errorf("%s: got %q, want %s\n%s%s", labels, routes, want, warnings, problems)
		}
	}
}

func TestTraefikLabelsThatMayGuardASiteRefuseTheDeploy(t *testing.T) {
	for labels, want := range map[string]string{
		adminRouter + "routers.b.entrypoints=https routers.b.middlewares=auth@file": "may guard",
		adminRouter + "routers.b.entrypoints=vpn":                                   "not listed",
		adminRouter:            "options differ",
		adminRouter + redirect: "has no router",
		redirect + "routers.a.middlewares=tls@file":                  "may guard",
		"routers.b.rule=Host('a.example') routers.b.entrypoints=lan": "differently",
		"routers.a.rule=Host('a.example')&&!PathPrefix('/admin')":    "only Host and PathPrefix",
		"routers.a.rule=Host('a.example')&&ClientIP('10.0.0.0/8')":   "only Host and PathPrefix",
		"routers.a.rule=Host('a.example')&&Path('/hook')":            "only Host and PathPrefix",
		"routers.a.rule=Host('a.example')||PathPrefix('/x')":         "only Host and PathPrefix",
		"routers.a.rule=Host('*.example')":                           "only Host and PathPrefix",
		"routers.a.tls.options=mtls":                                 "cannot be converted",
		"routers.a.priority=9":                                       "cannot be converted",
		"routers.a.entryPoints=lan":                                  "given twice",
		"services.a.loadbalancer.server.scheme=https":                "cannot be converted",
		"traefik.tcp.routers.a.rule=HostSNI('*')":                    "cannot be converted",
		"routers.a.service=api@internal":                             "its service",
		"traefik.enable=":                                            "add traefik.enable",
	} {
		if _, _, problems := convert(t, behindTraefik(optIn, "", strings.Fields(labels)...), nil); !strings.Contains(problems, want) {
			t.Errorf("%s: got %q, want %s", labels, problems, want)
		}
	}
}

func TestTraefikNeedsTheOperatorsWord(t *testing.T) {
	for file, want := range map[string]string{
		behindTraefik("", ""):                                                         "has no URL",
		behindTraefik("x-colloid: {traefik: true}", ""):                               "expected the entry points",
		behindTraefik("x-colloid: {traefik: {https: tls=local}}", ""):                 "expected public or allow=",
		behindTraefik(optIn, "x-colloid: {ingress: a.example port=80},", adminRouter): "do not match",
	} {
		text, warnings, problems := convert(t, file, nil)
		if strings.Contains(text, "ingress") || !strings.Contains(warnings+problems, want) {
			t.Errorf("%s: want %s, got\n%s%s%s", file, want, text, warnings, problems)
		}
	}
}

func FuzzTraefikRule(f *testing.F) {
	f.Add("Host(`a.example`) && (PathPrefix(`/api`) || PathPrefix(`/ws`))")
	f.Fuzz(func(t *testing.T, rule string) {
		sites, _ := parseTraefikRule(rule)
		for _, at := range sites {
			if at.host == "" || strings.ContainsAny(at.String(), " \n\"*=") {
				t.Errorf("%q yields %q", rule, at)
			}
		}
	})
}
