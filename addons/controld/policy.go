package controld

import (
	"net/netip"
	"net/url"
	"strings"

	"colloid.net/internal/workload/syntax"
)

// Policy is the content of controld.policy. controld runs only if Listen is valid.
type Policy struct {
	Listen    netip.AddrPort
	Advertise netip.AddrPort // where cells and other members connect; optional
	Mirror    string         // URL of a PostgreSQL database; optional
}

// ParsePolicy parses controld.policy. name is for error messages.
func ParsePolicy(name string, text []byte) (p Policy, err error) {
	statements, err := syntax.Parse(name, text)
	for _, s := range statements {
		if s.Name == "mirror" && p.Mirror == "" && !s.Block && len(s.Arguments) == 1 {
			p.Mirror = s.Arguments[0].Text
			// The mirror checks the rest, so that a missing certificate file cannot stop the member.
			if u, err := url.Parse(p.Mirror); err != nil || u.Scheme != "postgres" && u.Scheme != "postgresql" || u.Opaque != "" {
				return Policy{}, syntax.Errorf(s.Position, "expected a URL such as postgres://USER:PASSWORD@HOST/DATABASE")
			}
			continue
		}

		field := map[string]*netip.AddrPort{"listen": &p.Listen, "advertise": &p.Advertise}[s.Name]
		if field == nil || field.IsValid() || s.Block || len(s.Arguments) != 1 {
			return Policy{}, syntax.Errorf(s.Position, "expected listen, advertise or mirror, once each and with one address")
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
