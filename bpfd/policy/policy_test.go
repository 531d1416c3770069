package policy

import (
	"strings"
	"testing"
)

func TestInvalidPolicies(t *testing.T) {
	for _, text := range []string{
		"range", "range 0.0.0.0/0", "range 127.0.0.0/8", "range 10.0.0.1/16", "range 10.0.0.0/24", "range fd00::/48",
		"range 10.0.0.0/16 fd00::/64", "tunnel vxlan", "tunnel none; tunnel none", "mtu 576", "mtu 1400 {}", "typo",
	} {
		if _, err := Parse("p", []byte(text)); err == nil || !strings.HasPrefix(err.Error(), "p:1:") {
			t.Errorf("%q: got %v, want an error with its position", text, err)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add("range 192.168.64.0/18 fd00::/48\ntunnel none\nmtu 1400", uint64(1))
	f.Add("range 10.0.0.0/8", uint64(1<<63))
	f.Fuzz(func(t *testing.T, text string, cell uint64) {
		p, err := Parse("p", []byte(text))
		if r := p.Range; err == nil && (!r.IsSubnet(r.Guess(cell, 0)) || !r.IPv4.Contains(r.Services().Addr())) {
			t.Errorf("range %s has no usable layout", r)
		}
	})
}
