package policy

import (
	"net/netip"
	"testing"
)

func TestInvalidPolicies(t *testing.T) {
	for _, text := range []string{
		"interface eth0", "pool 10.0.0.0/28", "interface a; pool 0.0.0.0/0", "interface a; pool 10.0.0.1/28",
		"interface a b; pool 10.0.0.0/28", "typo 1", "asn 0", "neighbor 10.0.0.1 { asn 1 }",
		"interface a; pool 10.0.0.0/28; asn 1; neighbor 10.0.0.1 { asn 2; bfd 1ms }",
	} {
		if _, err := Parse("p", []byte(text)); err == nil {
			t.Errorf("%q was accepted", text)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add("interface eth0; pool 10.0.0.96/28; pool 64.0.0.0/2; pool fd00::/120")
	f.Add("asn 1; router_id 1.1.1.1; neighbor fd00::1 { asn 2; password x; bfd 300ms }")
	f.Fuzz(func(t *testing.T, text string) {
		if p, _ := Parse("p", []byte(text)); p.Contains(netip.MustParseAddr("127.0.0.1")) {
			t.Error("a pool contains the loopback address")
		}
	})
}
