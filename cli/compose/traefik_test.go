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
		adminRouter + "routers.b.entrypoints=https routers.b.middlewares=auth@file": "may restrict",
		adminRouter + "routers.b.entrypoints=vpn":                                   "not listed",
		adminRouter:            "options differ",
		adminRouter + redirect: "has no router",
		redirect + "routers.a.middlewares=tls@file":                  "may restrict",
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

func TestIngressLinesKeepTheProtectionOfTraefiksRouters(t *testing.T) {
	const (
		public   = adminRouter + "routers.b.entrypoints=https "
		internal = adminRouter + "routers.b.entrypoints=lan "
		password = public + "routers.b.middlewares=pw middlewares.pw.basicauth.users=a:b "
		chained  = public + "routers.b.middlewares=all middlewares.all.chain.middlewares=all,sso middlewares.sso.forwardauth.address=a "
		login    = "forward_auth=sso:80/"
	)

	for _, c := range []struct{ optIn, labels, options, want string }{
		{"", public, "", "name your entry points"},
		{"", password, login, "name your entry points"},
		{optIn, adminRouter + "routers.b.entrypoints=vpn", "", "not listed"},
		{optIn, public, "", ""},

		{optIn, internal, "", "allow=10.1.0.0/16"},
		{optIn, internal, "allow=10.0.0.0/8", "allow=10.1.0.0/16"},
		{optIn, internal, "header.X=allow=10.1.0.0/16", "allow=10.1.0.0/16"},
		{optIn, internal + "routers.b.middlewares=tls middlewares.tls.redirectscheme.scheme=https", "", "allow=10.1.0.0/16"},
		{optIn, internal, "allow=10.1.2.0/24", ""},

		{optIn, password, "", "removes its protection"},
		{optIn, password, "allow=10.1.0.0/16", "asks for a login"},
		{optIn, chained, "allow=10.1.0.0/16", "asks for a login"},
		{optIn, password, login + ", a.example/admin/users port=80", "a.example/admin/users"},
		{optIn, password, login + ", a.example/admin.php port=80", "a.example/admin.php"},
		{optIn, password, login, ""},

		{optIn, public + "routers.b.middlewares=other@file", "", "may restrict"},
		{optIn, public + "routers.b.tls.options=mtls@file", "", "may restrict"},
		{optIn, public + "routers.b.middlewares=other@file", "allow=10.1.0.0/16", ""},
		{optIn, redirect + "routers.b.rule=Host('a.example')", "", ""},

		{optIn, internal + "routers.b.middlewares=sso@docker", "allow=10.1.0.0/16", "all who reach its entry point"},
		{optIn, public + "routers.b.middlewares=sso@docker", "allow=0.0.0.0/0", "all who reach its entry point"},
		{optIn, internal + "routers.b.middlewares=sso@docker", "allow=10.1.0.0/16 " + login, ""},
		{optIn, internal + "routers.b.middlewares=m middlewares.m.ipallowlist.sourcerange=10.1.1.5", "allow=10.1.1.0/24", "allow=10.1.1.5"},
		{optIn, internal + "routers.b.middlewares=m middlewares.m.ipallowlist.sourcerange=10.0.0.0/8", "allow=10.1.0.0/16", ""},

		{optIn, public + "services.a.middlewares=m", "", "cannot compare"},
		{optIn, public + "traefik.tcp.routers.c.rule=HostSNI('a.example')", "", "cannot compare"},
		{optIn, public + "traefik.tcp.routers.c.rule=HostSNI('*')", "", ""},
	} {
		lines := "x-colloid: {ingress: [a.example port=80, a.example/admin port=80 " + c.options + "]},"
		_, _, problems := convert(t, behindTraefik(c.optIn, lines, strings.Fields(c.labels)...), nil)
		if !strings.Contains(problems, c.want) || (c.want == "") != (problems == "") {
			t.Errorf("%s with %q: got %q, want %q", c.labels, c.options, problems, c.want)
		}
	}
}

func TestIngressLinesKeepTheGuardsOfOtherProxies(t *testing.T) {
	const (
		file     = "services: {web: {image: a, %s, x-colloid: {ingress: a.example port=80 %s}}}"
		password = "labels: {caddy: a.example, caddy.basic_auth.bob: x}"
		snippet  = "labels: {caddy: a.example, caddy.import: private}"
		internal = "environment: {VIRTUAL_HOST: a.example, NETWORK_ACCESS: internal}"
	)

	for _, c := range []struct{ keys, options, want string }{
		{password, "allow=10.0.0.0/8", "asks for a login"},
		{password, "forward_auth=sso:80/", ""},
		{snippet, "", "may restrict"},
		{snippet, "allow=10.0.0.0/8", ""},
		{"labels: {caddy: a.example, caddy.reverse_proxy: a, caddy.encode: gzip}", "", ""},
		{internal, "", "only private networks"},
		{internal, "allow=10.0.0.0/8", ""},
		{"labels: {traefik.frontend.auth.basic.users: a}", "", "cannot compare"},
	} {
		_, _, problems := convert(t, fmt.Sprintf(file, c.keys, c.options), nil)
		if !strings.Contains(problems, c.want) || (c.want == "") != (problems == "") {
			t.Errorf("%s with %q: got %q, want %q", c.keys, c.options, problems, c.want)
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
