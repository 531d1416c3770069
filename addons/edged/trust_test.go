package edged

import (
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"colloid.net/addons/edged/server"
	"colloid.net/internal/notice"
	"colloid.net/internal/policyfile/edge"
	"colloid.net/ipc/clusternet"
)

func TestTrustedProxies(t *testing.T) {
	tunnels := []netip.Addr{netip.MustParseAddr("10.64.1.2"), netip.MustParseAddr("192.0.2.1")}
	containers := clusternet.Containers{Range: clusternet.Default, Neighbours: []netip.Prefix{netip.MustParsePrefix("10.100.0.0/20")}}
	for _, c := range []struct {
		trusted, sender string
		want            server.Trust
		warning         string
	}{
		{"cloudflare", "162.158.1.1", server.Outermost, ""},
		{"cloudflare", "[2400:cb00::1]", server.Outermost, ""},
		{"10.0.0.0/8", "10.1.1.1", server.Balancer, ""},
		{"10.0.0.0/8", "10.100.0.2", server.Balancer, ""},
		{"10.0.0.0/8", "10.100.16.2", server.Untrusted, "workload=NAME"},
		{"10.0.0.0/8", "162.158.1.1", server.Untrusted, "trusted_proxies cloudflare"},
		{"workload=tunnel", "10.64.1.2", server.Outermost, ""},
		{"workload=tunnel", "10.64.1.3", server.Untrusted, "workload=NAME"},
		{"workload=tunnel", "192.0.2.1", server.Untrusted, ""},
		{"10.64.0.0/10", "10.64.1.2", server.Untrusted, "is refused"},
	} {
		policy, err := edge.Parse("policy", []byte("trusted_proxies "+c.trusted))
		if err != nil {
			t.Fatal(err)
		}

		var notices notice.Board
		request := &http.Request{RemoteAddr: c.sender + ":1", Header: http.Header{"Cf-Ray": {"1"}}}
		trusted := newTrustedProxies(policy, containers, tunnels, &notices)
		trusted.warnOfCloudflare(request, &notices)

		got, warnings := trusted.trustOf(server.AddressOf(request.RemoteAddr)), notices.List()
		if got != c.want || (warnings == nil) != (c.warning == "") || !strings.Contains(fmt.Sprint(warnings), c.warning) {
			t.Errorf("%+v: got %v and %v", c, got, warnings)
		}
	}
}
