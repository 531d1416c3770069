package proxy

import (
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"colloid.net/ipc/api"
)

// awaitProbe keeps sending a route, as meshd does, until its probe has a result.
func (e edge) awaitProbe(t *testing.T, route api.Route, failure string) {
	t.Helper()
	await(t, fmt.Sprintf("a probe with the failure %q", failure), func() bool {
		e.set(route)
		report, _ := e.Report(route.Name())
		return report.Probe != nil && report.Probe.Rollout == route.ProbeOrder.Rollout && report.Probe.Failure == failure
	})
}

func TestProbeResults(t *testing.T) {
	t.Parallel()
	returning := func(status int) string {
		return backend(t, func(w http.ResponseWriter, r *http.Request) { http.Redirect(w, r, "http://"+closedPort, status) })
	}
	hangingUp := backend(t, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	hanging := backend(t, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })

	rpc, listener := grpc.NewServer(), must(net.Listen("tcp", "127.0.0.1:0"))
	go rpc.Serve(listener)
	defer rpc.Stop()

	for address, failure := range map[string]string{
		returning(302):           "",
		returning(404):           "",
		returning(501):           "",
		listener.Addr().String(): "",
		returning(503):           "GET / returns 503 Service Unavailable",
		hangingUp:                "GET / gets no valid HTTP response",
		hanging:                  "GET / gets no response within 300ms",
		closedPort:               "the edge cannot connect to a",
	} {
		e := startEdge(t)
		e.timing.slow = 300 * time.Millisecond
		route := site("a", ready(address))
		route.ProbeOrder = api.ProbeOrder{Path: "/", Rollout: 1}
		e.awaitProbe(t, route, failure)
	}
}

func TestProbeFollowsRedirectsWithinItsRoute(t *testing.T) {
	t.Parallel()
	const failure = "GET /app/login returns 500 Internal Server Error"
	for location, want := range map[string]string{
		"/app/login?token=1":  failure,
		"login":               failure,
		"https://a/app/login": failure,
		"https://b/app/login": "",
		"/login":              "",
		"/app/":               "",
		"deeper/":             "",
	} {
		route := site("a", ready(backend(t, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Location", location)
			if strings.HasSuffix(r.URL.Path, "/") {
				w.WriteHeader(http.StatusFound)
			} else {
				w.WriteHeader(http.StatusInternalServerError)
			}
		})))
		route.Path = "/app"
		route.ProbeOrder = api.ProbeOrder{Path: "/app/", Rollout: 1}
		startEdge(t).awaitProbe(t, route, want)
	}
}

func TestProbeLooksLikeAVisitor(t *testing.T) {
	t.Parallel()
	seen := make(chan string, 1)
	route := site("a", ready(backend(t, func(_ http.ResponseWriter, r *http.Request) {
		seen <- fmt.Sprintln(r.Method, r.Host, r.RequestURI, r.Header["X-Forwarded-Proto"], r.Header["X-Forwarded-Prefix"])
	})))
	route.Path, route.TLS = "/api", "acme"
	route.Rules = map[string]string{"strip": "true", "allow": "10.0.0.1", "probe": "/api/up?deep"}
	route.ProbeOrder = api.ProbeOrder{Path: "/api/up?deep", Rollout: 1}

	startEdge(t).awaitProbe(t, route, "")
	if got, want := <-seen, "GET a /up?deep [https] [/api]\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestARouteIsProbedOnlyWhileInDoubt(t *testing.T) {
	t.Parallel()
	const failure = "GET / returns 500 Internal Server Error"
	s := startShop(t, 0)
	s.timing.probe = 0
	s.route.ProbeOrder = api.ProbeOrder{Path: "/", Rollout: 1}

	expectNoProbe := func(when string) {
		before := s.requests.Load()
		s.set(s.route)
		time.Sleep(20 * time.Millisecond)
		if s.requests.Load() != before {
			t.Error("the route is probed", when)
		}
	}

	for name, doubt := range map[string]func(){
		"a visitor's error": func() { s.expect(t, "GET a /", " 500 ") },
		"a new instance":    func() { s.route.ProbeOrder.Instances++ },
		"a rollout":         func() { s.route.ProbeOrder.Rollout++ },
	} {
		s.failures.Store(0)
		s.awaitProbe(t, s.route, "")
		expectNoProbe("before " + name)

		s.failures.Store(1 << 30)
		doubt()
		s.awaitProbe(t, s.route, failure)
	}
}
