package proxy

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"time"

	"colloid.net/addons/edged/server"
	"colloid.net/ipc/api"
)

// cdn is the address of a CDN that the edge of visitVia trusts.
const cdn = "198.51.100.1"

// visitVia sends headers to the host "a" from 127.0.0.1, in which the edge has some trust. It returns the raw response.
func visitVia(trust server.Trust, route api.Route, headers ...string) string {
	p := New()
	p.SetRoutes([]api.Route{route})
	defer p.SetRoutes(nil)

	trusted := map[string]server.Trust{"127.0.0.1": trust, cdn: server.Outermost}
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	s := server.Start(listener, p, server.Options{
		MaxConnections: 8, ClientTimeout: time.Minute, TrustOf: func(a netip.Addr) server.Trust { return trusted[a.String()] },
	})
	defer func() { <-s.Stop(0) }()

	conn := must(net.Dial("tcp", listener.Addr().String()))
	defer conn.Close()

	fmt.Fprintf(conn, "GET / HTTP/1.0\r\nHost: a\r\n%s\r\n\r\n", strings.Join(headers, "\r\n"))
	return string(must(io.ReadAll(conn)))
}

func TestOnlyAProxyInFrontDescribesTheVisitor(t *testing.T) {
	t.Parallel()
	route := routeTo("a", "", backend(t, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Header) }))

	const cloudflare = "CF-Connecting-IP Cf-Access-Authenticated-User-Email CF-IPCountry CF-Visitor"
	for _, c := range []struct {
		sender      server.Trust
		hop, names  string
		wantArrival bool
	}{
		{server.Untrusted, cdn, cloudflare + " cf_connecting_ip Fastly-Client-IP CloudFront-Viewer-Address X-Amzn-Oidc-Identity", false},
		{server.Untrusted, cdn, "Cf-Access-Jwt-Assertion", true},
		{server.Balancer, "192.0.2.1", cloudflare, false},
		{server.Balancer, "192.0.2.1", "Fastly-Client-IP", true},
		{server.Balancer, cdn, cloudflare, true},
		{server.Outermost, "192.0.2.1", cloudflare, true},
		{server.Outermost, "192.0.2.1", "cf_connecting_ip Cf-Connecting_Ip X-Original-Uri X-Host X-Cluster-Client-IP", false},
	} {
		for name := range strings.FieldsSeq(c.names) {
			got := visitVia(c.sender, route, "X-Forwarded-For: 192.0.2.9, "+c.hop, name+": claim")
			if !strings.Contains(got, " 200 ") || strings.Contains(got, "claim") != c.wantArrival {
				t.Errorf("%s with trust %d after %s: got %q", name, c.sender, c.hop, got)
			}
		}
	}
}

func TestAllowAdmitsOnlyTheConnectionsOfATunnel(t *testing.T) {
	t.Parallel()
	route := withRules(routeTo("a", "", answering(t, "app")), "allow=workload=tunnel")

	for tunnel, want := range map[string]string{"127.0.0.1": " 200 ", "10.64.0.2": " 403 ", "": " 403 "} {
		route.AllowedSenders = nil
		if tunnel != "" {
			route.AllowedSenders = []netip.Addr{netip.MustParseAddr(tunnel)}
		}

		for _, trust := range []server.Trust{server.Untrusted, server.Balancer, server.Outermost} {
			if got := visitVia(trust, route, "X-Forwarded-For: 10.64.0.2"); !strings.Contains(got, want) {
				t.Errorf("tunnel at %q, trust %d: got %q, want %q", tunnel, trust, got, want)
			}
		}
	}
}

func TestVisitorOfACDNIsNeverInAPrivateNetwork(t *testing.T) {
	t.Parallel()
	route := withRules(routeTo("a", "", answering(t, "app")), "allow=192.168.0.0/16,127.0.0.0/8,fd00::/8,192.0.2.1")

	for _, c := range []struct {
		sender     server.Trust
		hops, want string
	}{
		{server.Outermost, "192.168.1.5", " 403 "},
		{server.Outermost, "::ffff:192.168.1.5", " 403 "},
		{server.Outermost, "fd00::1", " 403 "},
		{server.Outermost, "127.0.0.1", " 403 "},
		{server.Balancer, "192.168.1.5, " + cdn, " 403 "},
		{server.Outermost, "192.0.2.1", " 200 "},
		{server.Balancer, "192.168.1.5", " 200 "},
	} {
		if got := visitVia(c.sender, route, "X-Forwarded-For: "+c.hops); !strings.Contains(got, c.want) {
			t.Errorf("%s with trust %d: got %.20q, want %q", c.hops, c.sender, got, c.want)
		}
	}
}
