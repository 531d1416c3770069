package controld

import (
	"net/netip"
	"strings"

	"colloid.net/workload/syntax"
)

// Policy is the content of controld.policy. controld runs only if Listen is valid.
type Policy struct {
	Listen    netip.AddrPort
	Advertise netip.AddrPort // where cells and other members connect; optional
}

// ParsePolicy parses controld.policy. name is for error messages.
func ParsePolicy(name string, text []byte) (p Policy, err error) {
	statements, err := syntax.Parse(name, text)
	for _, s := range statements {
		field := map[string]*netip.AddrPort{"listen": &p.Listen, "advertise": &p.Advertise}[s.Name]
		if field == nil || field.IsValid() || s.Block || len(s.Arguments) != 1 {
			return Policy{}, syntax.Errorf(s.Position, "expected listen or advertise, once each and with one address")
		}
		address := s.Arguments[0].Text
		if strings.HasPrefix(address, ":") {
			address = "0.0.0.0" + address // package net listens on IPv6 as well
		}
		if field.UnmarshalText([]byte(address)) != nil || field.Port() == 0 {
			return Policy{}, syntax.Errorf(s.Position, "expected :PORT or IP:PORT, such as :12422")
		}
	}
	return p, err
}
