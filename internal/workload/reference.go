package workload

import (
	"math"
	"net/netip"
	"regexp"
	"strings"

	"colloid.net/internal/lazy"
)

// Components of an image reference.
var (
	registryName  = regexp.MustCompile(`^[a-zA-Z0-9]([a-zA-Z0-9.-]*[a-zA-Z0-9])?$`)
	referenceName = regexp.MustCompile(`^[a-z0-9][a-z0-9._-]*(/[a-z0-9][a-z0-9._-]*)*$`)
	referenceTag  = lazy.Regexp(`^[a-zA-Z0-9_.-]{1,128}$`)
)

// validReference reports whether reference is [HOST[:PORT]/]NAME[:TAG], an image reference without a digest.
func validReference(reference string) bool {
	// A colon before a slash introduces the port of the host, not a tag.
	if repository, tag, found := strings.CutLast(reference, ":"); found && !strings.Contains(tag, "/") {
		if !referenceTag().MatchString(tag) {
			return false
		}
		reference = repository
	}

	host, name, split := strings.Cut(reference, "/")
	namesRegistry := split && (strings.ContainsAny(host, ".:") || host == "localhost")
	if !namesRegistry {
		return referenceName.MatchString(reference)
	}

	return ValidRegistryHost(host) && referenceName.MatchString(name)
}

// ValidRegistryHost reports whether text is HOST[:PORT], where HOST is a name, an IPv4 address or a bracketed IPv6
// address.
func ValidRegistryHost(text string) bool {
	host := text
	if i := strings.LastIndexByte(text, ':'); i > strings.LastIndexByte(text, ']') {
		port, ok := number(text[i+1:], math.MaxUint16)
		if !ok || port == 0 {
			return false
		}
		host = text[:i]
	}

	if inside, bracketed := strings.CutPrefix(host, "["); bracketed {
		address, err := netip.ParseAddr(strings.TrimSuffix(inside, "]"))
		validIPv6 := err == nil && address.Is6() && address.Zone() == ""
		return validIPv6 && strings.HasSuffix(host, "]")
	}

	return registryName.MatchString(host)
}
