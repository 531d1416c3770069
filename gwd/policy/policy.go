// Package policy parses gwd's host policy, /etc/colloid/gwd.policy.
package policy

import (
	"errors"
	"fmt"
	"math"
	"net/netip"
	"path/filepath"
	"slices"
	"time"

	"colloid.net/internal/policyfile/keyword"
	"colloid.net/internal/secret"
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
	Password    secret.Text   // for TCP MD5 (RFC 2385)
	BFD         time.Duration // interval, or 0
	TTLSecurity bool          // GTSM (RFC 5082)
}

const neighborsMax = 16

// Parse parses a policy file.
func Parse(name string, text []byte) (p Policy, err error) {
	var keywords keyword.Table
	keywords.Value("interface", p.AddInterface).Repeatable()
	keywords.Value("pool", p.AddPool).Repeatable()
	keywords.Text("hook", &p.Hook, filepath.IsAbs, "the absolute path of a program")
	keyword.Number(&keywords, "asn", &p.BGP.ASN, 1, math.MaxUint32)
	keywords.Value("router_id", p.BGP.setRouterID)
	keywords.Statement("neighbor", p.BGP.addNeighbor).Repeatable()

	if err := keywords.Parse(name, text); err != nil {
		return p, err
	}
	if err := p.Validate(); err != nil {
		return p, fmt.Errorf("%s: %w", name, err)
	}

	canAnnounce := p.BGP.ASN != 0 && len(p.Pools) > 0
	if len(p.BGP.Neighbors) > 0 && !canAnnounce {
		return p, fmt.Errorf("%s: a neighbor needs asn, interface and pool lines for this host", name)
	}

	return p, nil
}

func (b *BGP) setRouterID(value string) error {
	b.RouterID, _ = netip.ParseAddr(value)
	return keyword.Expect(b.RouterID.Is4() && !b.RouterID.IsUnspecified(), "an IPv4 address")
}

func (b *BGP) addNeighbor(s *syntax.Statement) error {
	if len(s.Arguments) != 1 {
		return errors.New("expected one address")
	}

	var n Neighbor
	n.Address, _ = netip.ParseAddr(s.Arguments[0].Text)
	if !n.Address.IsGlobalUnicast() || n.Address.Is4In6() || n.Address.Zone() != "" {
		return errors.New("expected a unicast address that is not link-local")
	}
	if len(b.Neighbors) == neighborsMax || slices.ContainsFunc(b.Neighbors, func(o Neighbor) bool { return o.Address == n.Address }) {
		return fmt.Errorf("expected at most %d neighbors, each once", neighborsMax)
	}

	keywords := keyword.Table{Secret: true}
	keyword.Number(&keywords, "asn", &n.ASN, 1, math.MaxUint32)
	keywords.Password("password", &n.Password, isPassword, "a password of 1 to 80 bytes")
	keywords.Bool("ttl_security", &n.TTLSecurity)
	keywords.Duration("bfd", &n.BFD, 50*time.Millisecond, 10*time.Second)

	if err := keywords.Apply(s.Body).Err(); err != nil {
		return err
	}
	if n.ASN == 0 {
		return errors.New("expected a block with the router's asn")
	}

	b.Neighbors = append(b.Neighbors, n)
	return nil
}

func isPassword(text string) bool { return text != "" && len(text) <= 80 }
