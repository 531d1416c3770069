// Package vippool holds the part of host policy that limits VIPs. gwd and bpfd each enforce their own copy.
package vippool

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// Limits.
const (
	PortsMax = 256 // VIP ports in a cluster, and therefore also addresses
	PoolsMax = 10  // per host, so that they fit in one stored value
)

// Scope lists where a host may serve VIPs. The zero value allows none.
type Scope struct {
	Interfaces []string
	Pools      []netip.Prefix
}

// AddInterface handles an "interface NAME" line.
func (s *Scope) AddInterface(name string) error {
	valid := name != "" && len(name) <= 15 && !strings.ContainsAny(name, " /")
	if !valid || slices.Contains(s.Interfaces, name) {
		return fmt.Errorf("invalid or repeated name %q, expected one interface such as eth0", name)
	}
	s.Interfaces = append(s.Interfaces, name)
	return nil
}

// AddPool handles a "pool PREFIX" line.
func (s *Scope) AddPool(text string) error {
	pool, err := netip.ParsePrefix(text)
	unicast := pool.Addr().IsGlobalUnicast() && !pool.Addr().Is4In6()
	if err != nil || pool != pool.Masked() || !unicast {
		return fmt.Errorf("invalid prefix %q, expected one such as 10.0.0.96/28 or 10.0.0.100/32", text)
	}
	if len(s.Pools) == PoolsMax {
		return fmt.Errorf("expected at most %d pools", PoolsMax)
	}

	s.Pools = append(s.Pools, pool)
	return nil
}

// Validate checks that the scope is empty or complete.
func (s Scope) Validate() error {
	if (len(s.Interfaces) == 0) != (len(s.Pools) == 0) {
		return errors.New("VIPs need both an interface line and a pool line")
	}
	return nil
}

// Contains reports whether a is a unicast address in one of the pools.
func (s Scope) Contains(a netip.Addr) bool {
	return a.IsGlobalUnicast() && slices.ContainsFunc(s.Pools, func(p netip.Prefix) bool { return p.Contains(a) })
}
