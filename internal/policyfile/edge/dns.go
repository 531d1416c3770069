package edge

import (
	"encoding/base64"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/lazy"
	"colloid.net/internal/policyfile/keyword"
)

// Names of the DNS providers.
const (
	ProviderRFC2136    = "rfc2136"
	ProviderCloudflare = "cloudflare"
)

// DNS configures the changes that the edge makes in DNS: the address records of routes, and DNS-01 challenges.
type DNS struct {
	Provider  string // empty disables all changes
	Server    string // HOST:PORT, for RFC 2136
	Algorithm string // of TSIG (RFC 8945), for RFC 2136
	KeyName   string // of the TSIG key
	Secret    string // the TSIG secret in base64, or the Cloudflare API token
	Proxied   bool   // address records send visitors through Cloudflare's proxy
	Zones     []string
	TTL       time.Duration
	Delay     time.Duration // until a new record has reached all of a zone's servers
	// Predecessor is the ID of a lost cluster whose records this one takes over, or empty.
	Predecessor string
}

const (
	publicAddressesMax = 2
	providerUsage      = "rfc2136 SERVER[:PORT] KEYNAME hmac-sha256|hmac-sha512 BASE64SECRET, or cloudflare proxied|dns_only TOKEN"
)

// setProvider never quotes its input, which contains a secret.
func (d *DNS) setProvider(words []string) error {
	switch {
	case len(words) > 0 && words[0] == ProviderCloudflare:
		if len(words) != 3 || (words[1] != "proxied" && words[1] != "dns_only") {
			return errors.New(`expected "cloudflare proxied TOKEN" to send visitors through Cloudflare, ` +
				`or "cloudflare dns_only TOKEN" to publish the hosts' own addresses`)
		}
		d.Proxied = words[1] == "proxied"
		d.Secret = words[2]
	case len(words) == 5 && words[0] == ProviderRFC2136:
		d.Server = words[1]
		d.KeyName = words[2]
		d.Algorithm = words[3]
		d.Secret = words[4]
		if _, _, err := net.SplitHostPort(d.Server); err != nil {
			d.Server = net.JoinHostPort(strings.Trim(d.Server, "[]"), "53")
		}

		_, err := base64.StdEncoding.DecodeString(d.Secret)
		if err != nil || !slices.Contains([]string{"hmac-sha256", "hmac-sha512"}, d.Algorithm) {
			return errors.New("expected " + providerUsage)
		}
	default:
		return errors.New("expected " + providerUsage)
	}

	d.Provider = words[0]
	return keyword.Expect(!slices.Contains(words, ""), providerUsage)
}

var zoneName = lazy.Regexp(`^[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63})*$`)

func (d *DNS) setZones(words []string) error {
	for _, word := range words {
		zone := strings.ToLower(strings.TrimSuffix(word, "."))
		if !zoneName().MatchString(zone) {
			return errors.New("expected names of DNS zones, such as example.com")
		}
		d.Zones = append(d.Zones, zone)
	}
	return keyword.Expect(len(words) > 0, "at least one zone")
}

// ZoneOf returns the longest of the zones that contains a lower-case name, or "".
func (d DNS) ZoneOf(name string) (longest string) {
	for _, zone := range d.Zones {
		if strings.HasSuffix("."+name, "."+zone) && len(zone) > len(longest) {
			longest = zone
		}
	}
	return longest
}

func (p *Policy) setPublicAddresses(words []string) error {
	const usage = "an IPv4 address, an IPv6 address, or both"
	for _, word := range words {
		address, _ := netip.ParseAddr(word)
		if !address.IsGlobalUnicast() || address.Zone() != "" {
			return errors.New("expected " + usage)
		}
		p.PublicAddresses = append(p.PublicAddresses, address.Unmap())
	}

	return keyword.Expect(len(words) > 0 && len(words) <= publicAddressesMax, usage)
}

func (d *DNS) setPredecessor(id string) error {
	d.Predecessor = id
	return keyword.Expect(len(id) == 16 && strings.Trim(id, "0123456789abcdef") == "", "a cluster's ID")
}
