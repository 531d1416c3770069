package console

import (
	"cmp"
	"crypto/x509"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"colloid.net/console/feed"
)

func TestAccess(t *testing.T) {
	const local, token = "http://127.0.0.1:12480", "Bearer secret"
	for name, c := range map[string]struct {
		url, origin, authorization, body string
		readOnly                         bool
		want                             int
	}{
		"own origin":          {origin: local, authorization: token, want: 200},
		"SSH tunnel":          {url: "http://localhost:9", origin: "http://localhost:9", authorization: token, want: 200},
		"IPv6":                {url: "http://[::1]:9", authorization: token, want: 200},
		"name in certificate": {url: "https://ops.example", origin: "https://ops.example", authorization: token, want: 200},
		"no token":            {want: 401},
		"wrong token":         {authorization: "Bearer secre", want: 401},
		"foreign origin":      {origin: "http://evil.example", authorization: token, want: 403},
		"origin on same host": {origin: "http://127.0.0.1:8080", authorization: token, want: 403},
		"sandboxed origin":    {origin: "null", authorization: token, want: 403},
		"DNS rebinding":       {url: "http://evil.example", origin: "http://evil.example", authorization: token, want: 403},
		"loopback prefix":     {url: "http://127.0.0.1.evil.example", authorization: token, want: 403},
		"read-only":           {authorization: token, readOnly: true, want: 403},
		"other command":       {authorization: token, body: `{"name":"token"}`, want: 400},
		"scale without count": {authorization: token, body: `{"name":"scale","target":"web","replicas":null}`, want: 400},
		"blind resolve":       {authorization: token, body: `{"name":"resolve","target":"web","take":1}`, want: 400},
	} {
		request := httptest.NewRequest("POST", cmp.Or(c.url, local)+"/api/actions",
			strings.NewReader(cmp.Or(c.body, `{"name":"restart","target":"web"}`)))
		request.Header.Set("Origin", c.origin)
		request.Header.Set("Authorization", c.authorization)
		response := httptest.NewRecorder()
		New(Options{
			Feed: feed.New(feed.Options{}), CLI: "echo", Token: "secret", ReadOnly: c.readOnly,
			Certificate: &x509.Certificate{DNSNames: []string{"ops.example"}},
		}).ServeHTTP(response, request)
		if response.Code != c.want || !strings.HasPrefix(response.Header().Get("Content-Security-Policy"), "default-src 'self';") {
			t.Errorf("%s: got %d %s with %v, want %d", name, response.Code, response.Body, response.Header(), c.want)
		}
	}
}

// A request must not be able to add flags such as --from-file, which would read the user's files.
func FuzzActionArguments(f *testing.F) {
	for _, name := range []string{"scale", "restart", "rollback", "drain", "uncordon", "approve", "resolve"} {
		f.Add([]byte(`{"name":"` + name + `","target":"--socket=x","digest":"--from-file=x","replicas":1}`))
	}
	allowed := strings.Fields("scale restart rollout undo drain uncordon cells approve resolve --to --timeout --take --seen")
	f.Fuzz(func(t *testing.T, body []byte) {
		arguments, err := parseAction(strings.NewReader(string(body)))
		if err != nil {
			return
		}
		for _, argument := range arguments[:slices.Index(arguments, "--")] {
			if name, _, _ := strings.Cut(argument, "="); !slices.Contains(allowed, name) {
				t.Fatalf("%s runs %q", body, arguments)
			}
		}
	})
}
