// Package policy parses edged's host policy, /etc/colloid/edged.policy.
package policy

import (
	"encoding/base64"
	"errors"
	"net"
	"net/mail"
	"net/netip"
	"net/url"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"colloid.net/workload/syntax"
)

// Policy is the parsed file. Without listeners, the host is not an edge.
type Policy struct {
	Listeners      []Listener
	MaxConnections int           // per listener; also limits its concurrent requests
	ClientTimeout  time.Duration // for a client that stalls
	AccessLog      bool
	ACME           ACME
}

// Listener is a listen line. The unspecified address stands for all IPv4 and IPv6 addresses.
type Listener struct {
	Address netip.AddrPort
	TLS     bool
}

// ACME configures the public CA (RFC 8555).
type ACME struct {
	Directory string
	Email     string
	Roots     string // PEM file with additional roots, for a private CA
	DNS       DNS
}

// DNS configures dynamic updates (RFC 2136) for DNS-01 challenges. The zero value disables them.
type DNS struct {
	Server                     string // HOST:PORT
	KeyName, Algorithm, Secret string // TSIG (RFC 8945); the secret is in base64
	Delay                      time.Duration
}

const listenersMax = 6

// Parse parses a policy file.
func Parse(name string, text []byte) (Policy, error) {
	p := Policy{MaxConnections: 4096, ClientTimeout: 30 * time.Second}
	p.ACME.Directory = "https://acme-v02.api.letsencrypt.org/directory"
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
		case seen[s.Name]:
			err = errors.New("given twice, expected it once")
		case s.Name == "acme_dns":
			err = p.ACME.DNS.set(words)
		case len(words) != 1:
			err = errors.New("expected one value")
		default:
			err = p.set(s.Name, words[0])
		}
		if seen[s.Name] = true; err != nil {
			problems.Add(syntax.Errorf(s.Position, "%s: %v", s.Name, err))
		}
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
		"acme_email, acme_roots or acme_dns")
}

func (p *Policy) addListener(words []string) error {
	if len(words) != 2 || words[0] != "http" && words[0] != "https" {
		return errors.New("expected http or https and an address, as in: listen https :443")
	}
	if strings.HasPrefix(words[1], ":") {
		words[1] = "[::]" + words[1]
	}
	address, err := netip.ParseAddrPort(words[1])
	if err != nil || address.Port() == 0 || address.Addr().Zone() != "" {
		return errors.New("expected :PORT or IP:PORT, with an IPv6 address in brackets")
	}
	overlaps := slices.ContainsFunc(p.Listeners, func(l Listener) bool {
		return l.Address == address ||
			l.Address.Port() == address.Port() && (l.Address.Addr().IsUnspecified() || address.Addr().IsUnspecified())
	})
	p.Listeners = append(p.Listeners, Listener{address, words[0] == "https"})
	return expect(!overlaps && len(p.Listeners) <= listenersMax, "at most 6 addresses that do not overlap")
}

// set never quotes its input, which contains a secret.
func (d *DNS) set(words []string) error {
	const usage = "SERVER[:PORT] KEYNAME hmac-sha256|hmac-sha512 BASE64SECRET [delay=10s], with a delay of at most 3m"
	if len(words) == 4 {
		words = append(words, "delay=10s")
	}
	if len(words) != 5 {
		return expect(false, usage)
	}
	text, named := strings.CutPrefix(words[4], "delay=")
	delay, badDelay := time.ParseDuration(text)
	secret, badSecret := base64.StdEncoding.DecodeString(words[3])
	*d = DNS{Server: words[0], KeyName: words[1], Algorithm: words[2], Secret: words[3], Delay: delay}
	if _, _, err := net.SplitHostPort(d.Server); err != nil {
		d.Server = net.JoinHostPort(strings.Trim(d.Server, "[]"), "53")
	}
	return expect(named && badDelay == nil && delay >= 0 && delay <= 3*time.Minute && badSecret == nil && len(secret) > 0 &&
		(d.Algorithm == "hmac-sha256" || d.Algorithm == "hmac-sha512"), usage)
}

// First returns the address of the first HTTPS or HTTP listener, or the zero value.
func (p Policy) First(tls bool) netip.AddrPort {
	if i := slices.IndexFunc(p.Listeners, func(l Listener) bool { return l.TLS == tls }); i >= 0 {
		return p.Listeners[i].Address
	}
	return netip.AddrPort{}
}
