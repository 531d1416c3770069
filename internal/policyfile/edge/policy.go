// Package edge parses edged's host policy, /etc/colloid/edged.policy.
package edge

import (
	"errors"
	"fmt"
	"net/mail"
	"net/netip"
	"net/url"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"colloid.net/internal/workload/syntax"
)

// Policy is the parsed file. Without listeners, the host is not an edge.
type Policy struct {
	Listeners      []Listener
	MaxConnections int           // per listener; also limits its concurrent requests
	ClientTimeout  time.Duration // for a client that stalls
	AccessLog      bool
	ACME           ACME
	DNS            DNS
	// PublicAddresses are published in DNS while the edge is healthy.
	PublicAddresses []netip.Addr
	// TrustedProxies may state the client's address, in forwarded headers or with the PROXY protocol.
	TrustedProxies []netip.Prefix
	Certificates   []Certificate
}

// Listener is a listen line. The unspecified address stands for all IPv4 and IPv6 addresses.
type Listener struct {
	Address netip.AddrPort
	TLS     bool
	// ProxyProtocol makes the connections of trusted proxies begin with a PROXY header.
	ProxyProtocol bool
}

// ACME configures the public CA (RFC 8555).
type ACME struct {
	Directory string
	Email     string
	Roots     string // PEM file with additional roots, for a private CA
}

// Certificate names the PEM files of an operator's certificate.
type Certificate struct{ Chain, Key string }

const listenersMax = 6

// Parse parses a policy file.
func Parse(name string, text []byte) (Policy, error) {
	p := Policy{MaxConnections: 4096, ClientTimeout: 30 * time.Second}
	p.ACME.Directory = "https://acme-v02.api.letsencrypt.org/directory"
	p.DNS.TTL = time.Minute // the least that Cloudflare accepts
	p.DNS.Delay = 30 * time.Second

	statements, err := syntax.Parse(name, text)
	if err != nil {
		return p, err
	}

	var problems syntax.Errors
	seen := map[string]bool{}
	for _, s := range statements {
		var words []string
		for _, word := range s.Arguments {
			words = append(words, word.Text)
		}

		switch {
		case s.Block:
			err = errors.New("expected no block")
		case s.Name == "listen":
			err = p.addListener(words)
		case s.Name == "certificate":
			err = p.addCertificate(words)
		case s.Name == "trusted_proxies":
			err = p.addTrustedProxies(words)
		case s.Name == "dns_zone":
			err = p.DNS.setZones(words)
		case seen[s.Name]:
			err = errors.New("given twice, expected it once")
		case s.Name == "dns_provider":
			err = p.DNS.setProvider(words)
		case s.Name == "public_address":
			err = p.setPublicAddresses(words)
		case len(words) != 1:
			err = errors.New("expected one value")
		default:
			err = p.set(s.Name, words[0])
		}

		seen[s.Name] = true
		if err != nil {
			problems.Add(syntax.Errorf(s.Position, "%s: %v", s.Name, err))
		}
	}

	if err := p.checkCombination(); err != nil && problems.Err() == nil {
		return p, fmt.Errorf("%s: %w", name, err)
	}

	return p, problems.Err()
}

func expect(valid bool, expected string) error {
	if valid {
		return nil
	}
	return errors.New("expected " + expected)
}

func (p *Policy) set(key, value string) error {
	switch key {
	case "max_connections":
		p.MaxConnections, _ = strconv.Atoi(value)
		return expect(p.MaxConnections >= 8 && p.MaxConnections <= 200000, "a number from 8 to 200000")
	case "client_timeout":
		p.ClientTimeout, _ = time.ParseDuration(value)
		return expect(p.ClientTimeout >= time.Second && p.ClientTimeout <= time.Hour, "a duration from 1s to 1h")
	case "dns_ttl":
		p.DNS.TTL, _ = time.ParseDuration(value)
		return expect(p.DNS.TTL >= time.Second && p.DNS.TTL <= time.Hour, "a duration from 1s to 1h")
	case "dns_delay":
		var err error
		p.DNS.Delay, err = time.ParseDuration(value)
		return expect(err == nil && p.DNS.Delay >= 0 && p.DNS.Delay <= 3*time.Minute, "a duration of at most 3m")
	case "access_log":
		p.AccessLog = value == "on"
		return expect(p.AccessLog || value == "off", "on or off")
	case "acme_directory":
		p.ACME.Directory = value
		u, err := url.Parse(value)
		return expect(err == nil && u.Scheme == "https" && u.Host != "", "an https:// URL")
	case "acme_email":
		p.ACME.Email = value
		address, err := mail.ParseAddress(value)
		return expect(err == nil && address.Address == value, "an email address")
	case "acme_roots":
		p.ACME.Roots = value
		return expect(filepath.IsAbs(value), "the absolute path of a PEM file")
	}

	return errors.New("unknown key, expected listen, max_connections, client_timeout, access_log, acme_directory, " +
		"acme_email, acme_roots, certificate, trusted_proxies, public_address, dns_provider, dns_zone, dns_ttl or dns_delay")
}

func (p *Policy) addListener(words []string) error {
	proxyProtocol := len(words) == 3 && words[2] == "proxy_protocol"
	if proxyProtocol {
		words = words[:2]
	}
	if len(words) != 2 || (words[0] != "http" && words[0] != "https") {
		return errors.New("expected http or https, an address, and optionally proxy_protocol, as in: listen https :443")
	}
	if strings.HasPrefix(words[1], ":") {
		words[1] = "[::]" + words[1]
	}

	address, err := netip.ParseAddrPort(words[1])
	if err != nil || address.Port() == 0 || address.Addr().Zone() != "" {
		return errors.New("expected :PORT or IP:PORT, with an IPv6 address in brackets")
	}

	overlaps := slices.ContainsFunc(p.Listeners, func(l Listener) bool {
		samePort := l.Address.Port() == address.Port()
		wildcard := l.Address.Addr().IsUnspecified() || address.Addr().IsUnspecified()
		return l.Address == address || (samePort && wildcard)
	})

	p.Listeners = append(p.Listeners, Listener{Address: address, TLS: words[0] == "https", ProxyProtocol: proxyProtocol})
	return expect(!overlaps && len(p.Listeners) <= listenersMax, "at most 6 addresses that do not overlap")
}

func (p *Policy) addCertificate(words []string) error {
	if len(words) != 2 || !filepath.IsAbs(words[0]) || !filepath.IsAbs(words[1]) {
		return errors.New("expected the absolute paths of a certificate chain and its key, in PEM format")
	}
	p.Certificates = append(p.Certificates, Certificate{Chain: words[0], Key: words[1]})
	return nil
}

func (p *Policy) addTrustedProxies(words []string) error {
	const usage = "addresses or prefixes such as 10.0.0.0/24, other than /0"
	for _, word := range words {
		if address, err := netip.ParseAddr(word); err == nil {
			word = netip.PrefixFrom(address, address.BitLen()).String()
		}
		prefix, err := netip.ParsePrefix(word)
		if err != nil || prefix.Bits() == 0 {
			return expect(false, usage)
		}
		p.TrustedProxies = append(p.TrustedProxies, prefix)
	}

	return expect(len(words) > 0, usage)
}

// checkCombination reports a line that has no effect without another.
func (p *Policy) checkCombination() error {
	hasProvider, hasZones := p.DNS.Provider != "", len(p.DNS.Zones) > 0
	usesProxyProtocol := slices.ContainsFunc(p.Listeners, func(l Listener) bool { return l.ProxyProtocol })
	switch {
	case hasProvider != hasZones:
		return errors.New("dns_provider and dns_zone need each other; add the missing line")
	case len(p.PublicAddresses) > 0 && !hasProvider:
		return errors.New("public_address needs dns_provider and dns_zone lines")
	case usesProxyProtocol && len(p.TrustedProxies) == 0:
		return errors.New("proxy_protocol needs a trusted_proxies line with the load balancer's addresses")
	}

	return nil
}

// First returns the address of the first HTTPS or HTTP listener, or the zero value.
func (p Policy) First(tls bool) netip.AddrPort {
	if i := slices.IndexFunc(p.Listeners, func(l Listener) bool { return l.TLS == tls }); i >= 0 {
		return p.Listeners[i].Address
	}
	return netip.AddrPort{}
}
