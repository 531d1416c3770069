package api

import (
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
)

// Length limits for addresses.
const (
	targetMax = 512
	hostMax   = 253
	labelMax  = 63
	keyMax    = 256
)

// Target is the HOST[:PORT][#KEY] of a CONNECT request.
type Target struct {
	Host string // a host name, or a canonical IP address without brackets
	Port uint16 // 0: none given
	Key  string // empty: none given
}

// Address formats the target without its join token, which must not appear in messages.
func (t Target) Address() string {
	switch {
	case t.Port != 0:
		return net.JoinHostPort(t.Host, strconv.Itoa(int(t.Port)))
	case strings.Contains(t.Host, ":"):
		return "[" + t.Host + "]"
	}
	return t.Host
}

// String formats the target, including the token, as ParseTarget expects it.
func (t Target) String() string {
	if t.Key == "" {
		return t.Address()
	}
	return t.Address() + "#" + t.Key
}

// ParseTarget parses HOST[:PORT][#KEY]. HOST is a name, an IPv4 address or an IPv6 address, which needs brackets if a
// port follows. Malformed IP addresses are rejected rather than treated as names, which a DNS server could resolve to
// anything.
func ParseTarget(text string) (Target, error) {
	address, key, hasKey := strings.Cut(text, "#")
	fail := func(reason string) (Target, error) {
		return Target{}, fmt.Errorf("address %q: %s: want HOST, HOST:PORT or [IPV6]:PORT, with #KEY for a locked cluster",
			shortened(address), reason)
	}
	if len(text) > targetMax {
		return fail("it is too long")
	}

	validToken := key != "" && len(key) <= keyMax && strings.IndexFunc(key, notPrinted) < 0
	if hasKey && !validToken {
		return fail("the join token after # is empty or invalid")
	}

	host, port, reason := splitPort(address)
	if reason != "" {
		return fail(reason)
	}

	if ip, err := netip.ParseAddr(host); err == nil {
		if ip.IsUnspecified() || ip.Unmap().IsUnspecified() {
			return fail("cannot connect to a wildcard address")
		}
		if reason := checkUnicast(ip); reason != "" {
			return fail(reason)
		}
		host = ip.String()
	} else if reason := checkHostName(host); reason != "" {
		return fail(reason)
	}

	return Target{host, port, key}, nil
}

// ParseEndpoint parses ADDRESS, ADDRESS:PORT, [IPV6] or [IPV6]:PORT. The address must be unicast or a wildcard. The
// port defaults to portDefault.
func ParseEndpoint(text string, portDefault uint16) (netip.AddrPort, error) {
	fail := func(reason string) (netip.AddrPort, error) {
		return netip.AddrPort{}, fmt.Errorf("address %q: %s: want ADDRESS, ADDRESS:PORT or [IPV6]:PORT",
			shortened(text), reason)
	}
	if len(text) > targetMax {
		return fail("it is too long")
	}

	host, port, reason := splitPort(text)
	if reason != "" {
		return fail(reason)
	}

	ip, err := netip.ParseAddr(host)
	if err != nil {
		return fail("the host is not an IP address")
	}
	if reason := checkUnicast(ip); reason != "" {
		return fail(reason)
	}
	if port == 0 {
		port = portDefault
	}

	return netip.AddrPortFrom(ip.Unmap(), port), nil
}

// splitPort splits host and port. The port is 0 if absent. Brackets may only enclose an IPv6 address.
func splitPort(text string) (host string, port uint16, reason string) {
	host = text
	colon := -1
	if inside, bracketed := strings.CutPrefix(text, "["); bracketed {
		end := strings.IndexByte(inside, ']')
		if end < 0 {
			return "", 0, "the bracket is not closed"
		}

		host = inside[:end]
		if ip, err := netip.ParseAddr(host); err != nil || !ip.Is6() {
			return "", 0, "brackets are for IPv6 addresses"
		}

		if rest := inside[end+1:]; rest != "" {
			if rest[0] != ':' {
				return "", 0, "only :PORT may follow the bracket"
			}
			colon = len(text) - len(rest)
		}
	} else if strings.Count(text, ":") == 1 {
		colon = strings.IndexByte(text, ':')
		host = text[:colon]
	}

	if colon >= 0 {
		digits := text[colon+1:]
		number, err := strconv.ParseUint(digits, 10, 16)
		if err != nil || digits[0] == '0' {
			return "", 0, "the port is not a number from 1 to 65535"
		}
		port = uint16(number)
	}

	return host, port, ""
}

// checkUnicast returns the reason why address cannot identify a single machine, or "".
func checkUnicast(address netip.Addr) string {
	plain := address.Unmap()
	switch {
	case plain.IsMulticast(), plain == netip.AddrFrom4([4]byte{255, 255, 255, 255}):
		return "multicast and broadcast addresses are not allowed"
	case address.Is4In6() && address.Zone() != "":
		return "an IPv4 address has no zone"
	case strings.IndexFunc(address.Zone(), notInNames) >= 0:
		return "the zone after % is not a valid interface name"
	}

	return ""
}

// checkHostName returns the reason why host is not a valid host name, or "".
func checkHostName(host string) string {
	const neither = "the host is neither a name nor an address"
	if host == "" || len(host) > hostMax {
		return neither
	}

	labels := strings.Split(strings.TrimSuffix(host, "."), ".")
	for _, label := range labels {
		validLength := label != "" && len(label) <= labelMax
		if !validLength || label[0] == '-' || strings.IndexFunc(label, notInNames) >= 0 {
			return neither
		}
	}

	// A numeric last label, as in 10.0.0.256 or 0x7f.1, indicates a malformed address.
	last := labels[len(labels)-1]
	if strings.Trim(last, "0123456789") == "" || strings.HasPrefix(last, "0x") || strings.HasPrefix(last, "0X") {
		return neither
	}

	return ""
}

// notInNames reports whether c is invalid in host and interface names.
func notInNames(c rune) bool {
	lower := 'a' <= c && c <= 'z'
	upper := 'A' <= c && c <= 'Z'
	digit := '0' <= c && c <= '9'
	alphanumeric := lower || upper || digit
	return !alphanumeric && !strings.ContainsRune("-._", c)
}

func notPrinted(c rune) bool { return c <= ' ' || c > '~' }

func shortened(text string) string {
	if len(text) > 80 {
		return text[:80] + "..."
	}
	return text
}
