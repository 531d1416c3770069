package policy

import (
	"fmt"
	"strings"
	"testing"
)

const full = `listen http :80; listen https [::1]:443; access_log on; max_connections 100; client_timeout 5s
acme_directory https://ca/dir; acme_email a@b.test; acme_roots /ca.pem; acme_dns ::1 key hmac-sha256 c2VjcmV0`

func TestParse(t *testing.T) {
	p, err := Parse("policy", []byte(full))
	if err != nil || p.First(true).String() != "[::1]:443" || p.ACME.DNS.Server != "[::1]:53" || !p.AccessLog {
		t.Errorf("got %+v, %v", p, err)
	}
	for _, text := range []string{
		"listen :80", "listen http 80", "listen http :80; listen https 10.0.0.1:80", "access_log on; access_log off",
		"max_connections 0", "client_timeout 5", "acme_directory http://ca", "acme_dns ns key hmac-md5 c2VjcmV0", "other 1",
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
