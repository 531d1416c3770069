package controld

import (
	"net/netip"
	"net/url"
	"strings"

	"colloid.net/internal/policyfile/keyword"
)

// Policy is the content of controld.policy. controld runs only if Listen is valid.
type Policy struct {
	Listen    netip.AddrPort
	Advertise netip.AddrPort // where cells and other members connect; optional
	Mirror    string         // URL of a PostgreSQL database; optional
}

// ParsePolicy parses controld.policy. name is for error messages.
func ParsePolicy(name string, text []byte) (p Policy, err error) {
	keywords := keyword.Table{Secret: true}
	keywords.Value("listen", func(value string) error { return setAddress(&p.Listen, value) })
	keywords.Value("advertise", func(value string) error { return setAddress(&p.Advertise, value) })
	keywords.Text("mirror", &p.Mirror, isPostgresURL, "a URL such as postgres://USER:PASSWORD@HOST/DATABASE")

	if err := keywords.Parse(name, text); err != nil {
		return Policy{}, err
	}
	return p, nil
}

func setAddress(field *netip.AddrPort, address string) error {
	if strings.HasPrefix(address, ":") {
		address = "0.0.0.0" + address // package net listens on IPv6 as well
	}

	err := field.UnmarshalText([]byte(address))
	return keyword.Expect(err == nil && field.Port() != 0, ":PORT or IP:PORT, such as :12422")
}

// isPostgresURL checks only the form. The mirror checks the rest, so that a missing certificate file cannot stop the member.
func isPostgresURL(text string) bool {
	u, err := url.Parse(text)
	if err != nil || u.Opaque != "" {
		return false
	}
	return u.Scheme == "postgres" || u.Scheme == "postgresql"
}
