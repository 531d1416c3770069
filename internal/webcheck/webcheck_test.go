package webcheck

import (
	"context"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"testing"
	"time"

	"colloid.net/ipc/api"
)

func addressOf(l net.Listener) netip.AddrPort { return l.Addr().(*net.TCPAddr).AddrPort() }

func TestARequestUsesTLSWhereThatIsOffered(t *testing.T) {
	redirect := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusEarlyHints)
		http.Redirect(w, r, "/login", http.StatusFound)
	})
	plain, secure := httptest.NewServer(redirect), httptest.NewUnstartedServer(redirect)
	secure.Config.ErrorLog = log.New(io.Discard, "", 0)
	secure.StartTLS()
	defer plain.Close()
	defer secure.Close()

	for want, q := range map[string]Request{
		"http://localhost/login":    {Address: addressOf(plain.Listener)},
		"https://example.com/login": {Address: addressOf(secure.Listener)},
		"https://shop.test/login":   {Address: addressOf(secure.Listener), URL: url.URL{Scheme: "https", Host: "shop.test"}},
	} {
		if got := Get(t.Context(), q); got.Status != http.StatusFound || got.Location.String() != want {
			t.Errorf("got %+v, want a redirect to %s", got, want)
		}
	}
}

func TestOtherProtocolsAndSilenceAreToldApart(t *testing.T) {
	for greeting, want := range map[string]int{"SSH-2.0-OpenSSH\r\n": api.StatusNotHTTP, "HTTP/1.1 000 x\r\n\r\n": api.StatusNotHTTP, "": api.StatusSilent} {
		listener, _ := net.Listen("tcp", "127.0.0.1:0")
		defer listener.Close()
		go func() {
			for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
				defer conn.Close()
				io.WriteString(conn, greeting)
			}
		}()

		timeout := time.Minute
		if greeting == "" {
			timeout = 50 * time.Millisecond
		}
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()

		if got := Get(ctx, Request{Address: addressOf(listener)}); got.Status != want {
			t.Errorf("%q: got %d, want %d", greeting, got.Status, want)
		}
	}
}
