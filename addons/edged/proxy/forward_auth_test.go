package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"colloid.net/ipc/api"
)

func authService(instances ...api.RouteEndpoint) api.Route {
	route := site("sso:80", instances...)
	route.Kind = api.RouteAuth
	return route
}

// startSignIn starts a service that admits the requests whose URI ends in "ok".
func startSignIn(t *testing.T) api.Route {
	return authService(ready(backend(t, func(w http.ResponseWriter, r *http.Request) {
		h := r.Header
		switch {
		case r.RequestURI != "/check?x" || r.Method != http.MethodGet || r.ContentLength != 0 || strings.Contains(fmt.Sprint(h), "forged"):
			http.NotFound(w, r)
		case strings.HasSuffix(h.Get("X-Forwarded-Uri"), "ok"):
			w.Header().Set("Remote-User", "anna")
			w.Header().Set("Unlisted", "forged")
			w.Header().Set("Set-Cookie", "session=renewed")
			io.WriteString(w, "admitted")
		default:
			w.Header().Set("Location", "/login?"+h.Get("X-Forwarded-Method")+"="+h.Get("X-Forwarded-Host")+h.Get("X-Forwarded-Uri"))
			w.WriteHeader(http.StatusFound)
		}
	})))
}

// guardedSite returns an open route, and one for /admin that needs a sign-in.
func guardedSite(host, address string) (open, guarded api.Route) {
	open = routeTo(host, "", address)
	open.IdentityHeaders = []string{"remote-user", "Remote-Groups"}
	guarded = withRules(open, "forward_auth=sso:80/check?x", "auth_headers=remote-user,Remote-Groups", "strip=true")
	guarded.Path = "/admin"
	return open, guarded
}

func TestForwardAuthDecides(t *testing.T) {
	t.Parallel()
	e := startBriskEdge(t)
	open, guarded := guardedSite("a", answering(t, "app"))
	e.set(open, guarded, startSignIn(t))
	for request, want := range map[string]string{
		"POST a /admin/ok": "app /ok data", "GET a /admin/ok": "session=renewed", "POST A. /admin/x?y": "Location: /login?POST=a/admin/x?y",
		"GET a /ADMIN/x": " 400 ", "GET sso:80 /check?x": "no route",
	} {
		e.expect(t, request, want)
	}

	e.set(open, guarded)
	e.expect(t, "GET a /admin/ok", " 503 ")
	e.set(open, guarded, authService(ready(backend(t, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))))
	e.expect(t, "GET a /admin/ok", " 503 ")

	e.set(open, guarded, authService())
	defer e.begin(t, "POST a /admin/ok", "app /ok data")()
	e.awaitHeld(t, "sso:80", 1)
	e.set(open, guarded, startSignIn(t))
}

func TestIdentityHeadersCannotBeForged(t *testing.T) {
	t.Parallel()
	open, guarded := guardedSite("127.0.0.1", backend(t, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Header) }))
	e := startEdge(t, open, guarded, startSignIn(t))

	for path, want := range map[string]string{"/": "X-Real-Ip", "/admin/ok": "Remote-User:[anna]"} {
		for _, connection := range []string{"close", "Remote-User"} {
			request := must(http.NewRequest("GET", "http://"+e.plain+path, nil))
			request.Header.Set("Connection", connection)
			for name := range strings.FieldsSeq("Remote-User remote_user REMOTE.USER Remote-Groups X-Forwarded-Uri X_Forwarded_Method") {
				request.Header[name] = []string{"forged"}
			}

			got := string(must(io.ReadAll(must(http.DefaultTransport.RoundTrip(request)).Body)))
			if strings.Contains(got, "forged") || !strings.Contains(got, want) {
				t.Errorf("%s: the application got %s", path, got)
			}
		}
	}
}

func TestProbeFailsIfNobodyCanSignIn(t *testing.T) {
	t.Parallel()
	_, guarded := guardedSite("a", answering(t, "app"))
	guarded.ProbeOrder = api.ProbeOrder{Path: "/admin", Rollout: 1}

	for want, service := range map[string]api.Route{
		"": startSignIn(t), "does not exist": site("other"), "returns 404": authService(ready(backend(t, http.NotFound))),
	} {
		e := startEdge(t, guarded, service)
		var report api.RouteReport
		await(t, "a probe", func() bool {
			report, _ = e.Report(guarded.Name())
			return report.Probe != nil
		})
		if got := report.Probe.Failure; !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestNoSpellingEvadesTheRulesOfTheSignInService(t *testing.T) {
	t.Parallel()
	service := authService(ready(backend(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("X-Forwarded-Host")+r.Header.Get("X-Forwarded-Uri") == "a/admin/" {
			w.WriteHeader(http.StatusForbidden)
		}
	})))
	e := startBriskEdge(t)
	e.set(withRules(routeTo("a", "", answering(t, "app")), "forward_auth=sso:80/"), service)

	for path := range strings.FieldsSeq("/admin/ //admin/ /./admin/ /%61dmin/ /%2fadmin/ /admin;x/ /%5cadmin/ /;x%2fy/admin/") {
		e.expect(t, "GET a "+path, " 403 ")
	}
	for host := range strings.FieldsSeq("a:80 a:080 a: a:1") {
		e.expect(t, "GET "+host+" /admin/", " 403 ")
	}
	e.expect(t, "POST a /saved/https://b", "app /saved/https://b data")
}

// While an update stops first, its open route holds requests. If it then fails, the guarded version returns.
func TestHeldRequestMeetsTheGuardOfItsInstance(t *testing.T) {
	t.Parallel()
	e := startEdge(t, site("a"))
	defer e.begin(t, "GET a /admin/x", "Location: /login")()
	defer e.begin(t, "POST a /admin/ok", "app /ok data")()
	defer e.begin(t, "POST a /page", "app /page data")()
	e.awaitHeld(t, "a", 3)

	open, guarded := guardedSite("a", answering(t, "app"))
	e.set(open, guarded, startSignIn(t))
}
