package proxy

import (
	"bufio"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path"
	"strings"
	"testing"

	"colloid.net/ipc/api"
)

const nobody = "allow=203.0.113.1"

// mixedSites returns the routes of three sites that each have open and guarded paths on one application.
func mixedSites(app string) []api.Route {
	return []api.Route{
		withRules(routeTo("closed", "", app), nobody),
		routeTo("closed", "/hooks", app),

		routeTo("open", "", app),
		withRules(routeTo("open", "/admin", app), nobody),
		routeTo("open", "/admin/public", app),

		withRules(routeTo("stripped", "/app", app), "strip=true"),
		withRules(routeTo("stripped", "/app/admin", app), nobody),
	}
}

// isPrivate reports whether a path, as the application of one of mixedSites sees it, is meant to be guarded.
func isPrivate(site, seen string) bool {
	isBelow := func(prefix string) bool { return strings.HasPrefix(seen+"/", prefix+"/") }
	switch site {
	case "closed":
		return !isBelow("/hooks")
	case "open":
		return isBelow("/admin") && !isBelow("/admin/public")
	}
	return isBelow("/admin")
}

func TestGuardAppliesToThePathThatTheApplicationSees(t *testing.T) {
	t.Parallel()
	e := startEdge(t, mixedSites(answering(t, "app"))...)

	for request, want := range map[string]string{
		"closed //hooks/admin":              "app /hooks/admin ",
		"closed http://closed//hooks/admin": "app /hooks/admin ",
		"open ///x/admin":                   "app /x/admin ",
		"stripped /app//x/admin":            "app /x/admin ",
		"open //admin":                      " 403 ",
		"closed /HOOKS":                     " 403 ",

		// Beyond the part that selects the route, the spelling is the application's business.
		"closed /hooks/https://b/a%2Fb;c/%2541?//": "app /hooks/https://b/a%2Fb;c/%2541?// ",
		"open /admin/public//100%25":               "app /admin/public//100%25 ",
	} {
		e.expect(t, "GET "+request, want)
	}

	for site, targets := range map[string]string{
		"closed":   `/%68ooks /hooks%2Fx /./hooks /%2Fhooks/admin /hooks/%252e%252e/admin /hooks/.%09./admin /hooks/..%20/admin`,
		"open":     `/admin//public /%61dmin//public /;x%2Fy/admin /\x/admin /admin%20 /admin%00 /admin%3F /%2561dmin/%25 /adm%C4%B1n`,
		"stripped": `/app/%2Fx/admin /app/ADMIN`,
	} {
		for target := range strings.FieldsSeq(targets) {
			e.expect(t, "GET "+site+" "+target, " 400 ")
		}
	}
}

func TestApplicationSeesTheHostThatSelectedTheRoute(t *testing.T) {
	t.Parallel()
	app := backend(t, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, "<", r.Host, r.Header["X-Forwarded-Host"]) })
	e := startEdge(t, routeTo("b.test", "", app), routeTo("*.test", "", app))

	e.expect(t, "GET B.test.:8080 /", "<b.test:8080[b.test:8080]")
	for host := range strings.FieldsSeq("b.test:1,forged.example b.test:x b.test:1:2 b.test:65536 x,b.test %62.test *.test") {
		e.expect(t, "GET "+host+" /", " 400 ")
	}
}

// nodePaths returns the paths that Node's new URL() and url.parse() see, by request target.
func nodePaths() map[string][]string {
	paths := map[string][]string{}
	for line := range strings.Lines(string(must(os.ReadFile("testdata/node_paths.txt")))) {
		if fields := strings.Fields(line); fields[0] != "#" {
			paths[fields[0]] = fields[1:]
		}
	}
	return paths
}

// standardPath stands in for new URL() where there is no record; see https://url.spec.whatwg.org/#path-state.
func standardPath(target string) string {
	target = target[:strings.IndexAny(target+"?", "?#")]
	rest := strings.ReplaceAll(target, `\`, "/")[1:]
	if strings.HasPrefix(rest, "/") {
		_, rest, _ = strings.Cut(strings.TrimLeft(rest, "/"), "/")
	}

	var segments []string
	for segment := range strings.SplitSeq(rest, "/") {
		switch strings.ReplaceAll(strings.ToLower(segment), "%2e", ".") {
		case ".":
		case "..":
			segments = segments[:max(0, len(segments)-1)]
		default:
			segments = append(segments, segment)
		}
	}
	return "/" + strings.Join(segments, "/")
}

func TestStandardPathAgreesWithNode(t *testing.T) {
	for target, paths := range nodePaths() {
		if got := standardPath(target); paths[0] != "-" && got != paths[0] {
			t.Errorf("%s: got %s, but Node sees %s", target, got, paths[0])
		}
	}
}

// goPaths returns the paths that Go programs see in a request target.
func goPaths(target string) (paths []string) {
	for _, parse := range []func(string) (*url.URL, error){url.ParseRequestURI, url.Parse} {
		if u, err := parse(target); err == nil {
			paths = append(paths, u.EscapedPath(), u.Path, path.Clean(u.Path))
		}
	}
	return paths
}

// FuzzRequestTarget checks that no URL parser finds a guarded path in a request that an open route has admitted.
func FuzzRequestTarget(f *testing.F) {
	recorded := nodePaths()
	for target := range recorded {
		f.Add(target)
	}

	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.RequestURI) }))
	defer app.Close()

	p := New()
	p.SetRoutes(mixedSites(app.Listener.Addr().String()))
	defer p.SetRoutes(nil)

	f.Fuzz(func(t *testing.T, target string) {
		for _, site := range []string{"closed", "open", "stripped"} {
			request, err := http.ReadRequest(bufio.NewReader(strings.NewReader("GET " + target + " HTTP/1.1\r\n\r\n")))
			if err != nil {
				return
			}

			response := httptest.NewRecorder()
			request.Host, request.RemoteAddr = site, "192.0.2.1:1"
			p.ServeHTTP(response, request)
			if response.Code != http.StatusOK {
				continue
			}

			forwarded := response.Body.String()
			paths := append(goPaths(forwarded), standardPath(forwarded))
			for _, seen := range append(paths, recorded[forwarded]...) {
				if seen != "-" && isPrivate(site, seen) {
					t.Fatalf("the site %q passes %q on as %q, in which a parser sees %q", site, target, forwarded, seen)
				}
			}
		}
	})
}

func TestGuardCoversThePathWithAnExtension(t *testing.T) {
	t.Parallel()
	app := answering(t, "app")
	e := startEdge(t, append(mixedSites(app), routeTo("open", "/admin.css", app))...)

	for target := range strings.FieldsSeq("/admin.php /admin.json /admin. /ADMIN.php/users /admin%2Ephp /admin.css.php /./admin.php;x") {
		e.expect(t, "GET open "+target, " 400 ")
	}
	for target := range strings.FieldsSeq("/administrator /admin.css /x/admin.php /admin/public/a.php") {
		e.expect(t, "GET open "+target, "app "+target)
	}
	e.expect(t, "GET stripped /app/admin.php", " 400 ")
}
