package policy

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/internal/workload/syntax"
)

// Network is the host's container network policy. The zero value selects the defaults of package podnet.
type Network struct {
	None     bool         // containers have only a loopback interface
	Bridge   string       // "" = colloid0
	IPv4     netip.Prefix // invalid = derived from the cell's id
	IPv6     netip.Prefix
	Metadata bool // containers may reach cloud metadata addresses
	// HostPorts are the ports of the host's own services that containers may reach.
	HostPorts []workload.Port
}

// CheckPrefix returns an error if p cannot be used for container addresses.
func CheckPrefix(p netip.Prefix) error {
	if p != p.Masked() {
		return fmt.Errorf("%s has host bits set, expected %s", p, p.Masked())
	}

	least, most := 16, 29
	if p.Addr().Is6() {
		least, most = 48, 120
	}
	if p.Bits() < least || p.Bits() > most {
		return fmt.Errorf("%s is too large or too small, expected a length from %d to %d", p, least, most)
	}

	a := p.Addr()
	unicast := !a.IsMulticast() && !a.IsUnspecified()
	local := a.IsLoopback() || a.IsLinkLocalUnicast()
	if !unicast || local || a.Is4In6() {
		return fmt.Errorf("%s is not a usable unicast range", p)
	}

	return nil
}

// CheckBridge returns an error if name is not a valid bridge name.
func CheckBridge(name string) error {
	if len(name) == 0 || len(name) > 15 {
		return fmt.Errorf("bridge name %q has %d bytes, expected 1 to 15", name, len(name))
	}

	for _, c := range []byte(name) {
		letter := 'a' <= c && c <= 'z'
		digit := '0' <= c && c <= '9'
		separator := c == '-' || c == '_'
		if !letter && !digit && !separator {
			return fmt.Errorf("bridge name %q has a character other than a-z, 0-9, - and _", name)
		}
	}

	return nil
}

// hostPort parses an allow_host_port statement.
func (p *parser) hostPort(s *syntax.Statement) {
	word := p.word(s, "a port as in 5432 or 514/udp")
	if word == nil {
		return
	}

	var port workload.Port
	text, isUDP := strings.CutSuffix(word.Text, "/udp")
	if isUDP {
		port.Protocol = workload.UDP
	}

	number, err := strconv.ParseUint(strings.TrimSuffix(text, "/tcp"), 10, 16)
	port.Host = uint16(number)
	if err != nil || number == 0 {
		p.errorf(word.Position, "invalid port %s, expected a number from 1 to 65535 and optionally /udp", syntax.Quote(word.Text))
		return
	}

	p.policy.Containers.Network.HostPorts = append(p.policy.Containers.Network.HostPorts, port)
}

// podNetwork parses the statements about the network of containers.
func (p *parser) podNetwork(s *syntax.Statement) {
	n := &p.policy.Containers.Network
	if s.Block || len(s.Arguments) == 0 || len(s.Arguments) > 2 {
		p.errorf(s.Position, "pod_network needs a range for IPv4, one for IPv6, or both, or none")
		return
	}
	if s.Arguments[0].Text == "none" && len(s.Arguments) == 1 {
		n.None = true
		return
	}

	for i := range s.Arguments {
		word := &s.Arguments[i]
		prefix, err := netip.ParsePrefix(word.Text)
		if err == nil {
			err = CheckPrefix(prefix)
		}

		place := &n.IPv4
		if prefix.Addr().Is6() {
			place = &n.IPv6
		}
		if err == nil && place.IsValid() {
			err = fmt.Errorf("only one range per IP family is allowed")
		}
		if err != nil {
			p.errorf(word.Position, "pod_network %s: %v", syntax.Quote(word.Text), err)
			continue
		}

		*place = prefix
	}
}
