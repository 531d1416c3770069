package proxy

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"

	"colloid.net/ipc/api"
	"colloid.net/ipc/clusternet"
)

func withRules(route api.Route, rules ...string) api.Route {
	route.Rules = map[string]string{}
	for _, rule := range rules {
		name, value, _ := strings.Cut(rule, "=")
		route.Rules[name] = value
	}
	return route
}

func TestRouteRules(t *testing.T) {
	t.Parallel()
	app := answering(t, "app")
	e := startEdge(t,
		withRules(routeTo("www", "", app), "redirect=https://example.com/"),
		withRules(routeTo("www", "/old", app), "redirect=https://example.com/new"),
		withRules(routeTo("strip", "/a/b", app), "strip=true", "header.X-Frame-Options=DENY"),
		withRules(routeTo("open", "", app), "allow=10.0.0.0/8,127.0.0.1"),
		withRules(routeTo("open", "/admin", app), "allow=10.0.0.0/8"),
		withRules(routeTo("open", "/Staff", app), "allow=10.0.0.0/8"),
		withRules(routeTo("closed", "", app), "allow=10.0.0.0/8", "maintenance=secret"),
		withRules(routeTo("down", "", app), "maintenance=Back <soon>"),
		withRules(routeTo("newer", "", app), "future=1"),
	)

	for request, want := range map[string]string{
		"GET www //evil.test/x?y":   "Location: https://example.com/evil.test/x?y\r",
		"GET www /old?y":            "Location: https://example.com/new?y\r",
		"GET www /old/x":            "Location: https://example.com/new/x\r",
		"GET strip /a/b":            "app / ",
		"GET strip /a/b/c/?d":       "app /c/?d ",
		"GET strip //a/./%62/c%2Fd": "app /c%2Fd ",
		"GET strip /a%2Fb/c":        "app /c ",
		"GET strip /a/b/":           "X-Frame-Options: DENY",
		"GET open /":                "app /",
		"GET open /Admin/x":         " 400 ",
		"GET open /;/admin;x/y":     " 400 ",
		`GET open /admin\y`:         " 400 ",
		"GET open /Other;x":         "app /",
		"GET open /staff":           " 400 ",
		"GET open /STAFF/x":         " 400 ",
		"GET open /Staff/X":         " 403 ",
		"GET closed /":              " 403 ",
		"GET down /":                "Back &lt;soon&gt;",
		"POST down /":               " 503 ",
		"GET newer /":               " 503 ",
	} {
		e.expect(t, request, want)
	}
}

func TestBasicAuthentication(t *testing.T) {
	t.Parallel()
	protected := func(password string) api.Route {
		hash := must(bcrypt.GenerateFromPassword([]byte(password), bcrypt.MinCost))
		return withRules(routeTo("127.0.0.1", "", answering(t, "app")), "auth=anna:"+string(hash))
	}

	e := startEdge(t, protected("right"))
	expect := func(credentials string, want int) {
		t.Helper()
		response := must(http.Get("http://" + credentials + e.plain))
		response.Body.Close()
		if response.StatusCode != want {
			t.Errorf("%q: got %s, want %d", credentials, response.Status, want)
		}
	}

	expect("", http.StatusUnauthorized)
	expect("anna:right@", http.StatusOK)
	expect("anna:wrong@", http.StatusUnauthorized)
	expect("bob:right@", http.StatusUnauthorized)
	e.SetRoutes([]api.Route{protected("changed")})
	expect("anna:right@", http.StatusUnauthorized)
}

func TestCookieAffinity(t *testing.T) {
	t.Parallel()
	route := withRules(routeTo("127.0.0.1", ""), "affinity=cookie")
	for i := range 4 {
		name := fmt.Sprint(i)
		route.Endpoints = append(route.Endpoints, api.RouteEndpoint{ID: name, Address: answering(t, name), State: api.EndpointRouting})
	}

	e := startEdge(t, route)
	client := http.Client{Jar: must(cookiejar.New(nil))}

	// sticky returns the number of the one endpoint that answers many requests.
	sticky := func() int {
		answers := map[byte]bool{}
		var last byte
		for range 20 {
			response := must(client.Get("http://" + e.plain))
			last = must(io.ReadAll(response.Body))[0]
			answers[last] = true
			response.Body.Close()
		}

		if len(answers) != 1 {
			t.Fatalf("%d endpoints have answered", len(answers))
		}

		return int(last - '0')
	}

	first := sticky()
	route.Endpoints[first].State = api.EndpointDraining
	e.SetRoutes([]api.Route{route})
	if sticky() == first {
		t.Error("the client stays with an endpoint that is about to stop")
	}
}

func login(ctx context.Context, site *rules, client, user, password string) bool {
	request := &http.Request{RemoteAddr: client + ":1", Header: http.Header{}}
	request.SetBasicAuth(user, password)
	return site.authenticates(request.WithContext(ctx))
}

func protectedSite() *rules {
	hash := must(bcrypt.GenerateFromPassword([]byte("right"), 8))
	return parseRules(map[string]string{"auth": "anna:" + string(hash)})
}

func TestPasswordGuessesDoNotDelayOtherSites(t *testing.T) {
	const guesses = 200
	attacked, other := protectedSite(), protectedSite()
	answered := make(chan bool, guesses)
	for n := range guesses {
		go func() { answered <- login(t.Context(), attacked, fmt.Sprint("192.0.2.", n), "anna", "wrong") }()
	}
	<-answered

	if !login(t.Context(), other, "192.0.2.1", "anna", "right") || len(answered) > guesses/2 {
		t.Errorf("the login has waited for %d guesses", len(answered))
	}
}

func TestUnknownUserWaitsForAHashLikeAKnownOne(t *testing.T) {
	site := protectedSite()
	hashing <- struct{}{}
	defer func() { <-hashing }()

	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()

	if login(ctx, site, "192.0.2.1", "bob", "right") || ctx.Err() == nil {
		t.Error("the speed of the answer reveals that the user does not exist")
	}
}

func TestAllowAdmitsContainersOnlyByTheirOwnRange(t *testing.T) {
	for test, want := range map[[2]string]bool{
		{"10.0.0.0/8", "10.1.2.3:1"}:                       true,
		{"10.0.0.0/8", "10.64.2.3:1"}:                      false,
		{"10.0.0.0/8,10.64.0.0/10", "10.64.2.3:1"}:         true,
		{"10.100.0.0/24", "10.100.0.3:1"}:                  true,
		{"fd00::/8", "[fd63:6f6c:6c6f:1::2]:1"}:            false,
		{"fd63:6f6c:6c6f::/48", "[fd63:6f6c:6c6f:1::2]:1"}: true,
	} {
		if got := parseRules(map[string]string{"allow": test[0]}).allows(test[1], &clusternet.Containers{Range: clusternet.Default}); got != want {
			t.Errorf("allow=%s admits %s: %v", test[0], test[1], got)
		}
	}
}
