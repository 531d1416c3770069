// Package policy parses bpfd's host policy, /etc/colloid/bpfd.policy.
package policy

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"colloid.net/internal/workload/syntax"
	"colloid.net/ipc/clusternet"
	"colloid.net/ipc/vippool"
)

// Policy is the parsed file.
type Policy struct {
	VIPs   vippool.Scope
	Range  clusternet.Range // the only addresses that bpfd routes or translates
	Tunnel string           // clusternet.WireGuard, VXLAN or None
	MTU    int              // of the underlay; 0 means that of the cell's interface
	XDP    bool             // on the VIP interfaces
}

// Parse parses a policy file. Empty text yields the defaults.
func Parse(name string, text []byte) (Policy, error) {
	p := Policy{Range: clusternet.Default, Tunnel: clusternet.WireGuard}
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

		err := p.set(s.Name, strings.Join(words, " "))
		if err == nil && (s.Block || seen[s.Name]) {
			err = errors.New("expected once and without a block")
		}
		seen[s.Name] = s.Name != "interface" && s.Name != "pool"
		if err != nil {
			problems.Add(syntax.Errorf(s.Position, "%s: %v", s.Name, err))
		}
	}

	if err := p.VIPs.Validate(); err != nil && problems.Err() == nil {
		return p, fmt.Errorf("%s: %w", name, err)
	}

	return p, problems.Err()
}

func (p *Policy) set(key, value string) (err error) {
	switch key {
	case "range":
		ipv4, ipv6, both := strings.Cut(value, " ")
		if !both {
			ipv6 = clusternet.Default.IPv6.String()
		}
		p.Range, err = clusternet.NewRange(ipv4, ipv6)
	case "tunnel":
		p.Tunnel = value
		if value != clusternet.WireGuard && value != clusternet.VXLAN && value != clusternet.None {
			return fmt.Errorf("invalid value %q, expected wireguard, vxlan or none", value)
		}
	case "interface":
		return p.VIPs.AddInterface(value)
	case "pool":
		return p.VIPs.AddPool(value)
	case "xdp":
		p.XDP = value == "on"
		if !p.XDP && value != "off" {
			return fmt.Errorf("invalid value %q, expected on or off", value)
		}
	case "mtu":
		p.MTU, _ = strconv.Atoi(value)
		if p.MTU < 1280 || p.MTU > 65535 {
			return fmt.Errorf("invalid value %q, expected 1280 to 65535", value)
		}
	default:
		return errors.New("unknown key, expected range, tunnel, mtu, interface, pool or xdp")
	}

	return err
}
