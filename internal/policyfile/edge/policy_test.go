package edge

import (
	"fmt"
	"strings"
	"testing"
)

const full = `listen http :80; listen https [::1]:443; access_log true; max_connections 100; client_timeout 5s
acme_directory https://ca/dir; acme_email a@b.test; acme_roots /ca.pem; dns_provider rfc2136 ::1 key hmac-sha256 c2VjcmV0
dns_zone a.test b.a.test; public_address 192.0.2.1 2001:db8::1; trusted_proxies 10.0.0.0/8 ::1 cloudflare workload=tunnel; certificate /c /k`

func TestParse(t *testing.T) {
	p, err := Parse("policy", []byte(full))
	if err != nil || p.First(true).String() != "[::1]:443" || p.DNS.Server != "[::1]:53" || !p.AccessLog {
		t.Errorf("got %+v, %v", p, err)
	}

	for _, text := range []string{
		"listen :80", "listen http 80", "listen http :80; listen https 10.0.0.1:80", "access_log true; access_log false",
		"max_connections 0", "client_timeout 5", "acme_directory http://ca", "other 1",
		"dns_zone a; dns_provider rfc2136 ns key hmac-md5 c2VjcmV0", "dns_provider cloudflare c2VjcmV0", "public_address 192.0.2.1",
		"listen http :80 proxy_protocol", "trusted_proxies 0.0.0.0/0", "certificate c k", "trusted_proxies workload=",
		"dns_zone a; dns_provider cloudflare c2VjcmV0", "dns_zone a; dns_provider cloudflare c2VjcmV0 proxied",
		"dns_zone a; dns_provider route53 key c2VjcmV0",
	} {
		if _, err := Parse("policy", []byte(text)); err == nil || strings.Contains(fmt.Sprint(err), "c2VjcmV0") {
			t.Errorf("%s: got %v", text, err)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte(full))
	f.Fuzz(func(t *testing.T, text []byte) {
		if p, err := Parse("policy", text); err == nil && (len(p.Listeners) > listenersMax || p.ClientTimeout <= 0) {
			t.Errorf("accepted %+v", p)
		}
	})
}
