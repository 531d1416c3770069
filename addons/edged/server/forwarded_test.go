package server

import (
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"time"
)

func TestOnlyTrustedProxiesStateTheClient(t *testing.T) {
	const (
		header = "PROXY TCP4 198.51.100.7 192.0.2.1 1234 80\r\n"
		plain  = "GET / HTTP/1.0\r\n\r\n"
		forged = "GET / HTTP/1.0\r\nX-Forwarded-For: 203.0.113.6\r\nX-Forwarded-For: 198.51.100.7, 127.0.0.9\r\n" +
			"X-Forwarded-Proto: https\r\n\r\n"
	)

	for _, c := range []struct {
		name, trusted string
		proxyProtocol bool
		request, want string
	}{
		{"headers of a trusted proxy", "127.0.0.0/8", false, forged, "198.51.100.7 true"},
		{"headers of a stranger", "10.0.0.0/8", false, forged, "127.0.0.1 false"},
		{"PROXY from a trusted proxy", "127.0.0.0/8", true, header + plain, "198.51.100.7 false"},
		{"headers of a client behind PROXY", "127.0.0.0/8", true, header + forged, "198.51.100.7 false"},
		{"PROXY from a stranger", "10.0.0.0/8", true, header + plain, "400 Bad Request"},
		{"PROXY that was not asked for", "127.0.0.0/8", false, header + plain, "400 Bad Request"},
		{"a stranger without PROXY", "10.0.0.0/8", true, plain, "127.0.0.1 false"},
		{"a trusted proxy without PROXY", "127.0.0.0/8", true, forged, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			address := start(t, Options{
				MaxConnections: 8, ClientTimeout: time.Minute, ProxyProtocol: c.proxyProtocol,
				TrustOf: trusting(c.trusted, Balancer),
			}, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, AddressOf(r.RemoteAddr), r.TLS != nil) })
			response, _ := io.ReadAll(send(t, address, c.request))
			if !strings.HasSuffix(string(response), c.want) || (c.want == "" && len(response) > 0) {
				t.Errorf("got %q, want %q", response, c.want)
			}
		})
	}
}

func trusting(prefix string, trust Trust) func(netip.Addr) Trust {
	return func(sender netip.Addr) Trust {
		if netip.MustParsePrefix(prefix).Contains(sender) {
			return trust
		}
		return Untrusted
	}
}

func TestVisitorOfACDNIsNeverAProxy(t *testing.T) {
	s := &Server{options: Options{TrustOf: trusting("192.0.2.0/24", Outermost)}}
	r := s.forwarded(&http.Request{RemoteAddr: "192.0.2.1:1", Header: http.Header{"X-Forwarded-For": {"10.0.0.1, 192.0.2.2"}}})
	if got := AddressOf(r.RemoteAddr).String(); got != "192.0.2.2" {
		t.Errorf("the client is %s", got)
	}
}
