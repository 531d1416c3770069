// Package policy parses gwd's host policy, /etc/colloid/gwd.policy.
package policy

import (
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"colloid.net/internal/workload/syntax"
	"colloid.net/ipc/vippool"
)

// Policy is the parsed file. With the zero value, the host is not a gateway.
type Policy struct {
	vippool.Scope
	BGP BGP
	// Hook is the program that moves a VIP with mode=hook to this host. Its only argument is the address.
	Hook string
}

// BGP configures the speaker. meshd has no influence on it.
type BGP struct {
	ASN       uint32
	RouterID  netip.Addr // optional
	Neighbors []Neighbor
}

// Neighbor is a directly connected router. It receives the VIPs of its own address family.
type Neighbor struct {
	Address     netip.Addr
	ASN         uint32
	Password    string        // for TCP MD5 (RFC 2385)
	BFD         time.Duration // interval, or 0
	TTLSecurity bool          // GTSM (RFC 5082)
}

const neighborsMax = 16

// Parse parses a policy file.
func Parse(name string, text []byte) (p Policy, err error) {
	statements, err := syntax.Parse(name, text)
	if err != nil {
		return p, err
	}

	var problems syntax.Errors
	for _, s := range statements {
		if err := p.set(s); err != nil {
			problems.Add(syntax.Errorf(s.Position, "%s: %v", s.Name, err))
		}
	}

	if err := p.Validate(); err != nil && problems.Err() == nil {
		return p, fmt.Errorf("%s: %w", name, err)
	}

	canAnnounce := p.BGP.ASN != 0 && len(p.Pools) > 0
	if len(p.BGP.Neighbors) > 0 && !canAnnounce && problems.Err() == nil {
		return p, fmt.Errorf("%s: a neighbor needs asn, interface and pool lines for this host", name)
	}

	return p, problems.Err()
}

func (p *Policy) set(s syntax.Statement) (err error) {
	unexpectedBlock := s.Block && s.Name != "neighbor"
	if len(s.Arguments) != 1 || unexpectedBlock {
		return errors.New("expected one value")
	}

	switch value := s.Arguments[0].Text; s.Name {
	case "interface":
		return p.AddInterface(value)
	case "pool":
		return p.AddPool(value)
	case "hook":
		if p.Hook != "" || !filepath.IsAbs(value) {
			return errors.New("expected the absolute path of one program")
		}
		p.Hook = value
		return nil
	case "asn":
		return setASN(&p.BGP.ASN, value)
	case "router_id":
		p.BGP.RouterID, _ = netip.ParseAddr(value)
		if !p.BGP.RouterID.Is4() || p.BGP.RouterID.IsUnspecified() {
			return errors.New("expected an IPv4 address")
		}
		return nil
	case "neighbor":
		return p.BGP.addNeighbor(value, s.Body)
	}

	return errors.New("unknown key, expected interface, pool, hook, asn, router_id or neighbor")
}

func setASN(asn *uint32, value string) error {
	n, err := strconv.ParseUint(value, 10, 32)
	if err != nil || n == 0 || *asn != 0 {
		return errors.New("expected one AS number from 1 to 4294967295")
	}
	*asn = uint32(n)
	return nil
}

func (b *BGP) addNeighbor(address string, body []syntax.Statement) error {
	var n Neighbor
	n.Address, _ = netip.ParseAddr(address)
	if !n.Address.IsGlobalUnicast() || n.Address.Is4In6() || n.Address.Zone() != "" {
		return errors.New("expected a unicast address that is not link-local")
	}
	if len(b.Neighbors) == neighborsMax || slices.ContainsFunc(b.Neighbors, func(o Neighbor) bool { return o.Address == n.Address }) {
		return fmt.Errorf("expected at most %d neighbors, each once", neighborsMax)
	}

	for _, s := range body {
		if err := n.set(s); err != nil {
			return fmt.Errorf("line %d: %w", s.Line, err) // without the text, which may be a password
		}
	}

	if n.ASN == 0 {
		return errors.New("expected a block with the router's asn")
	}

	b.Neighbors = append(b.Neighbors, n)
	return nil
}

func (n *Neighbor) set(s syntax.Statement) error {
	if len(s.Arguments) != 1 || s.Block {
		return errors.New("expected one value")
	}

	switch value := s.Arguments[0].Text; s.Name {
	case "asn":
		return setASN(&n.ASN, value)
	case "password":
		n.Password = value
		if value == "" || len(value) > 80 {
			return errors.New("expected a password of 1 to 80 bytes")
		}
	case "ttl_security":
		n.TTLSecurity = value == "on"
		if !n.TTLSecurity && value != "off" {
			return errors.New("expected ttl_security on or off")
		}
	case "bfd":
		n.BFD, _ = time.ParseDuration(value)
		if n.BFD < 50*time.Millisecond || n.BFD > 10*time.Second {
			return errors.New("expected a BFD interval from 50ms to 10s, such as 300ms")
		}
	default:
		return errors.New("unknown key, expected asn, password, ttl_security or bfd")
	}

	return nil
}
