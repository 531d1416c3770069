package witness

import (
	"crypto/rand"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"colloid.net/volumed/blockd/replica"
)

func openServer(t *testing.T, directory string) *Server {
	s, err := OpenServer(directory)
	expect(t, err, nil)
	t.Cleanup(func() { s.Close() })
	return s
}

// RoundTrip lets a client call the server without a network, whose timeouts a busy disk could exceed.
func (s *Server) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	s.ServeHTTP(w, r)
	return w.Result(), nil
}

func (s *Server) connect() *Client {
	return &Client{config: Config{URL: "https://pi"}, transport: s, timeout: time.Hour}
}

func TestTheServerGivesATicketToOneReplica(t *testing.T) {
	c := openServer(t, t.TempDir()).connect()
	checkTicketLife(t, c)
	if winners := runTrial(t, c); slices.Min(winners) != 1 || slices.Max(winners) != 1 {
		t.Errorf("the winners are %v", winners)
	}
	if c.put(t.Context(), ticket, object{content: free, tag: wrongTag}) == nil {
		t.Error("a conditional write has created an object")
	}
}

func TestTheServerRemembersAClaim(t *testing.T) {
	ctx, directory := t.Context(), t.TempDir()
	before := openServer(t, directory)
	expect(t, errors.Join(before.connect().Issue(ctx, ticket), before.connect().Claim(ctx, ticket, first)), nil)
	if _, err := OpenServer(directory); err == nil {
		t.Error("two servers share a directory")
	}

	before.Close()
	after := openServer(t, directory)
	expect(t, after.connect().Claim(ctx, ticket, second), replica.ErrRefused)
	if after.token != before.token {
		t.Error("the token has changed")
	}
}

func TestAFullServerStillDecides(t *testing.T) {
	s := openServer(t, t.TempDir())
	s.count.Store(objectsMax - 1)
	expect(t, s.connect().Issue(t.Context(), ticket), nil)
	expect(t, s.connect().Claim(t.Context(), ticket, first), nil)
	if s.connect().Issue(t.Context(), ticket+1) == nil {
		t.Error("the server has no limit")
	}
}

func TestBothEndsNeedTheToken(t *testing.T) {
	s := openServer(t, t.TempDir())
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	expect(t, err, nil)
	go s.Serve(t.Context(), listener)

	check := func(token string, change func(*http.Transport)) error {
		c := NewClient(Config{URL: "https://" + listener.Addr().String(), Token: token})
		c.timeout = time.Hour
		transport := c.transport.(*http.Transport)
		transport.DialContext = nil
		transport.TLSHandshakeTimeout = 0
		change(transport)
		return c.Check(t.Context(), ticket)
	}

	expect(t, check(s.token, func(*http.Transport) {}), replica.ErrMissing)
	expect(t, check(s.token, func(t *http.Transport) { t.DialContext = dialElsewhere }), errLocal)
	expect(t, check(rand.Text(), func(*http.Transport) {}), errWrongToken)

	err = check(rand.Text(), func(t *http.Transport) { t.TLSClientConfig.VerifyConnection = nil })
	if errors.Is(err, replica.ErrMissing) {
		t.Error("the server has answered a client without the token")
	}
}

// scarceListener notes whether more connections were ever open than the server has file descriptors for.
type scarceListener struct {
	net.Listener
	open        atomic.Int64
	isExhausted atomic.Bool
}

func (l *scarceListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if l.open.Add(1) > connectionsMax+10 {
		l.isExhausted.Store(true)
	}
	return countedConn{conn, sync.OnceFunc(func() { l.open.Add(-1) })}, err
}

type countedConn struct {
	net.Conn
	release func()
}

func (c countedConn) Close() error {
	c.release()
	return c.Conn.Close()
}

func TestIdleConnectionsOfAStrangerKeepNoHostOut(t *testing.T) {
	s := openServer(t, t.TempDir())
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	expect(t, err, nil)
	listener := &scarceListener{Listener: inner}
	go s.Serve(t.Context(), listener)

	stranger := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}}
	for range connectionsMax + 50 {
		conn, err := stranger.Dial("tcp", listener.Addr().String())
		expect(t, err, nil)
		defer conn.Close()
	}

	c := NewClient(Config{URL: "https://" + listener.Addr().String(), Token: s.token})
	c.timeout = time.Hour
	c.transport.(*http.Transport).DialContext = nil
	c.transport.(*http.Transport).TLSHandshakeTimeout = 0
	expect(t, c.Check(t.Context(), ticket), replica.ErrMissing)
	if listener.isExhausted.Load() {
		t.Error("one address can take all file descriptors")
	}
}

func FuzzServer(f *testing.F) {
	f.Add("PUT", "/"+hex(ticket), free)
	f.Add("PUT", "/../escaped", free)
	f.Add("GET", "/../token", "")
	f.Fuzz(func(t *testing.T, method, path, body string) {
		directory := t.TempDir()
		s := openServer(t, directory)
		r := httptest.NewRequest(http.MethodGet, "/", strings.NewReader(body))
		r.Method = method
		r.URL = &url.URL{Path: path}

		w := httptest.NewRecorder()
		s.ServeHTTP(w, r)
		token, _ := tokenIn(directory)
		if entries, _ := os.ReadDir(directory); len(entries) != 2 || token != s.token || w.Body.Len() > 0 {
			t.Errorf("the request has reached beyond the tickets: %v, %q", entries, w.Body)
		}
	})
}
