package console

import (
	"cmp"
	"crypto/x509"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/coder/websocket"

	"colloid.net/addons/console/feed"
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
			strings.NewReader(cmp.Or(c.body, `{"name":"restart","targets":["web"]}`)))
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

func TestTerminalAccess(t *testing.T) {
	for name, c := range map[string]struct {
		origin, token string
		readOnly      bool
		want          int
	}{
		"own origin":          {token: "secret", want: 101},
		"no token":            {want: 401},
		"wrong token":         {token: "secre", want: 401},
		"foreign origin":      {origin: "http://evil.example", token: "secret", want: 403},
		"origin on same host": {origin: "http://127.0.0.1:1", token: "secret", want: 403},
		"read-only":           {token: "secret", readOnly: true, want: 403},
	} {
		server := httptest.NewServer(New(Options{Feed: feed.New(feed.Options{}), Token: "secret", ReadOnly: c.readOnly}))
		socket, response, err := websocket.Dial(t.Context(), server.URL+"/api/terminal", &websocket.DialOptions{
			Subprotocols: []string{terminalProtocol, tokenProtocol + c.token},
			HTTPHeader:   http.Header{"Origin": {cmp.Or(c.origin, server.URL)}},
		})
		if response == nil || response.StatusCode != c.want {
			t.Errorf("%s: got %v, %v, want %d", name, response, err, c.want)
		}
		if err == nil {
			socket.CloseNow()
		}

		server.Close()
	}
}

func TestSlowActionsDoNotBlockOthers(t *testing.T) {
	s := &server{CLI: "echo", quickActions: make(limiter, 1), slowActions: make(limiter, 1)}
	s.slowActions <- struct{}{}
	for body, want := range map[string]int{`{"name":"backup"}`: 429, `{"name":"delete","targets":["job.a"]}`: 200} {
		response := httptest.NewRecorder()
		if s.act(response, httptest.NewRequest("POST", "/", strings.NewReader(body))); response.Code != want {
			t.Errorf("%s: got %d, want %d", body, response.Code, want)
		}
	}
}

func TestRestoringAProjectPassesOnTheChoiceOfSecrets(t *testing.T) {
	for _, name := range []string{"rollback-with-data", "restore-project"} {
		for choice, want := range map[string]bool{"restore": true, "keep": true, "": false, "other": false} {
			command, err := action{Name: name, Target: "shop", Digest: "1", Secrets: choice}.invocation()
			flags, _, _ := strings.Cut(strings.Join(command.arguments, " "), " -- ")
			if err != nil || strings.Contains(flags, choice+"-secrets") != want {
				t.Errorf("%s with the choice %q runs %q, %v", name, choice, command.arguments, err)
			}
		}
	}
}

// A request must not be able to add flags such as --from-file, which would read the user's files.
func FuzzActionArguments(f *testing.F) {
	for name := range strings.FieldsSeq(`scale restart rollback preview-rollback drain uncordon approve resolve stop start delete run
		snapshot restore-snapshot backup restore-backup rollback-with-data preview-rollback-with-data restore-project preview-restore-project`) {
		f.Add([]byte(`{"name":"` + name + `","target":"--socket=x","digest":"--from-file=x","replicas":1,` +
			`"targets":["--file=x"],"source":"--file=x","replica":"--socket=x","command":["--user=0"]}`))
	}

	allowed := strings.Fields(`scale restart rollback --dry-run drain uncordon cells approve resolve stop start delete run volume
		snapshot restore backup now exec --to --timeout --detach --take --seen --self-contained --file --interactive --tty --framed --yes --from
		--with-data --at --wait --restore-secrets --keep-secrets --force`)
	f.Fuzz(func(t *testing.T, body []byte) {
		a, _ := parseAction(strings.NewReader(string(body)))
		command, _ := a.invocation()
		start, _ := parseTerminalControl(body)

		beforeDashes := func(arguments []string) []string {
			if i := slices.Index(arguments, "--"); i >= 0 {
				return arguments[:i]
			}
			return arguments
		}

		arguments := slices.Concat(beforeDashes(command.arguments), beforeDashes(start.arguments()))
		for _, argument := range arguments {
			if name, _, _ := strings.Cut(argument, "="); !slices.Contains(allowed, name) || name == "--file" && argument != "--file=-" {
				t.Fatalf("%s runs %q", body, arguments)
			}
		}
	})
}
