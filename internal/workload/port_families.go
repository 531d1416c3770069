package workload

import (
	"net/netip"
	"slices"
)

// Families is the set of IP versions in which a port is published on all addresses.
type Families uint8

// The zero value says that the operator has not chosen, and also publishes a port in both.
const (
	IPv4         Families = 1 // 0.0.0.0
	IPv6         Families = 2 // [::]
	BothFamilies          = IPv4 | IPv6
)

// FamilyOf returns the IP version of a valid address.
func FamilyOf(address netip.Addr) Families {
	if address.Unmap().Is4() {
		return IPv4
	}
	return IPv6
}

// Includes reports whether a port with these families serves all clients of the others.
func (f Families) Includes(other Families) bool { return other.resolve()&^f.resolve() == 0 }

func (f Families) resolve() Families {
	if f == 0 {
		return BothFamilies
	}
	return f
}

// BoundTo returns the address of the port's socket. That address is unspecified for all addresses of one IP version, and
// invalid for those of both.
func (p Port) BoundTo() netip.Addr {
	switch p.Families {
	case IPv4:
		return netip.IPv4Unspecified()
	case IPv6:
		return netip.IPv6Unspecified()
	}
	return p.Address
}

// Covers reports whether the port answers at every address at which another one does. It ignores their numbers.
func (p Port) Covers(other Port) bool {
	switch {
	case p.Address.IsValid():
		return p.Address == other.Address
	case other.Address.IsValid():
		return p.Families.Includes(FamilyOf(other.Address))
	}
	return p.Families.Includes(other.Families)
}

// Lines returns the ports that the operator writes for this one: two for both families, and otherwise the port itself.
func (p Port) Lines() []Port {
	if p.Families != BothFamilies {
		return []Port{p}
	}

	first, second := p, p
	first.Families, second.Families = IPv4, IPv6
	return []Port{first, second}
}

// addFamily merges a port into an earlier one that differs only in its IP version, and reports whether there was one.
func (s *Spec) addFamily(port Port) bool {
	twin := port
	twin.Families ^= BothFamilies
	at := slices.Index(s.Ports, twin)
	if port.Families == 0 || at < 0 {
		return false
	}

	s.Ports[at].Families = BothFamilies
	return true
}

// KeepBothFamilies gives a definition the wildcard ports of the deployed one. An earlier version has published those in both IP
// versions, and a file that has not changed must not lock out the clients of one.
func (s *Spec) KeepBothFamilies(deployed *Spec) {
	for i, port := range s.Ports {
		isWildcard := func(old Port) bool { return old.Wildcard && old.Collides(port) }
		hasOneFamily := port.Families == IPv4 || port.Families == IPv6
		if hasOneFamily && slices.ContainsFunc(deployed.Ports, isWildcard) {
			s.Ports[i].Families, s.Ports[i].Wildcard = 0, true
		}
	}
}

// ChoosesFamilies reports whether a port names its IP versions, which hosts before this version cannot read.
func (s *Spec) ChoosesFamilies() bool {
	return slices.ContainsFunc(s.Ports, func(port Port) bool { return port.Families != 0 })
}

func (s *Spec) checkFamilies(l *problems) {
	for i, port := range s.Ports {
		mayChoose := s.Runtime == RuntimeOCI && port.Host != 0 && !port.Address.IsValid() && !port.Wildcard
		if port.Families > BothFamilies || (port.Families != 0 && !mayChoose) {
			l.add("port", i, "port %s cannot have IP versions, expected a container's port that is published on all addresses", port)
		}
	}
}

func encodeFamilies(w *tlvWriter, kind byte, s *Spec) {
	for i, port := range s.Ports {
		w.putIf(port.Families != 0, kind, byte(i), byte(port.Families))
	}
}

func decodeFamilies(r *reader, s *Spec) {
	if i := int(r.byte()); i < len(s.Ports) {
		s.Ports[i].Families = Families(r.byte())
	}
}
