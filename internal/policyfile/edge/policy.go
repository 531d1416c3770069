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
	"strings"
	"time"

	"colloid.net/internal/policyfile/keyword"
	"colloid.net/internal/workload"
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
	// TrustsCloudflare and TrustedWorkloads name further proxies, which state the client's address in forwarded headers.
	TrustsCloudflare bool
	TrustedWorkloads []string
	Certificates     []Certificate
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

	var keywords keyword.Table
	keywords.Words("listen", p.addListener).Repeatable()
	keyword.Number(&keywords, "max_connections", &p.MaxConnections, 8, 200000)
	keywords.Duration("client_timeout", &p.ClientTimeout, time.Second, time.Hour)
	keywords.Bool("access_log", &p.AccessLog)
	keywords.Words("trusted_proxies", p.addTrustedProxies).Repeatable()

	keywords.Text("acme_directory", &p.ACME.Directory, isHTTPSURL, "an https:// URL")
	keywords.Text("acme_email", &p.ACME.Email, isEmailAddress, "an email address")
	keywords.Text("acme_roots", &p.ACME.Roots, filepath.IsAbs, "the absolute path of a PEM file")
	keywords.Words("certificate", p.addCertificate).Repeatable()

	keywords.Words("public_address", p.setPublicAddresses)
	keywords.Words("dns_provider", p.DNS.setProvider)
	keywords.Words("dns_zone", p.DNS.setZones).Repeatable()
	keywords.Value("dns_predecessor", p.DNS.setPredecessor)
	keywords.Duration("dns_ttl", &p.DNS.TTL, time.Second, time.Hour)
	keywords.Duration("dns_delay", &p.DNS.Delay, 0, 3*time.Minute)

	if err := keywords.Parse(name, text); err != nil {
		return p, err
	}
	if err := p.checkCombination(); err != nil {
		return p, fmt.Errorf("%s: %w", name, err)
	}

	return p, nil
}

func isHTTPSURL(text string) bool {
	u, err := url.Parse(text)
	return err == nil && u.Scheme == "https" && u.Host != ""
}

func isEmailAddress(text string) bool {
	address, err := mail.ParseAddress(text)
	return err == nil && address.Address == text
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
	return keyword.Expect(!overlaps && len(p.Listeners) <= listenersMax, "at most 6 addresses that do not overlap")
}

func (p *Policy) addCertificate(words []string) error {
	if len(words) != 2 || !filepath.IsAbs(words[0]) || !filepath.IsAbs(words[1]) {
		return errors.New("expected the absolute paths of a certificate chain and its key, in PEM format")
	}
	p.Certificates = append(p.Certificates, Certificate{Chain: words[0], Key: words[1]})
	return nil
}

func (p *Policy) addTrustedProxies(words []string) error {
	const usage = "addresses or prefixes such as 10.0.0.0/24, other than /0; cloudflare; or workload=NAME"
	for _, word := range words {
		if word == ProviderCloudflare {
			p.TrustsCloudflare = true
			continue
		}
		if name, isWorkload := strings.CutPrefix(word, "workload="); isWorkload && workload.ValidName(name) {
			p.TrustedWorkloads = append(p.TrustedWorkloads, name)
			continue
		}

		if address, err := netip.ParseAddr(word); err == nil {
			word = netip.PrefixFrom(address, address.BitLen()).String()
		}
		prefix, err := netip.ParsePrefix(word)
		if err != nil || prefix.Bits() == 0 {
			return keyword.Expect(false, usage)
		}
		p.TrustedProxies = append(p.TrustedProxies, prefix)
	}

	return keyword.Expect(len(words) > 0, usage)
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
