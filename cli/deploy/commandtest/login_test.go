package commandtest

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"colloid.net/cli/exit"
)

func TestLoginWithAWrongPasswordIsRefused(t *testing.T) {
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("WWW-Authenticate", `Basic realm="r"`)
		w.WriteHeader(http.StatusUnauthorized)
	}))
	defer server.Close()

	transport := server.Client().Transport.(*http.Transport)
	transport.DialContext = func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("tcp", server.Listener.Addr().String())
	}
	standard := http.DefaultTransport
	http.DefaultTransport = transport
	defer func() { http.DefaultTransport = standard }()

	l := newLaptop(t)
	l.RunRemotely(map[string]string{"HOME": l.home}, "wrong\n", "images", "login", "example.com", "-u", "anna", "--dry-run").
		ExpectError(t, exit.Failed, "refuses this user name and password", "no host was changed")
	l.RunRemotely(map[string]string{"HOME": l.home}, "wrong\n", "images", "login", "example.com", "-u", "anna", "--password-stdin", "--dry-run").
		ExpectError(t, exit.Failed, "refuses this user name and password", "no host was changed")
}
