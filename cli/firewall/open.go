package firewall

import (
	"regexp"
	"slices"
	"strings"

	"colloid.net/internal/hostnet/firewalls"
	"colloid.net/internal/workload"
)

// Opening is a rule of ufw or firewalld that opens a port or a range to all IPv4 clients.
type Opening struct {
	Firewall string `json:"firewall"`
	First    uint16 `json:"first"`
	Last     uint16 `json:"last"`
	Protocol string `json:"protocol"`
}

func (o Opening) program() firewalls.Firewall {
	if o.Firewall == firewalls.Firewalld.Name {
		return firewalls.Firewalld
	}
	return firewalls.UFW
}

// Open returns the commands that add the rule.
func (o Opening) Open() string { return o.program().OpenIPv4(o.First, o.Last, o.protocol()) }

// Close returns the commands that remove the rule.
func (o Opening) Close() string { return o.program().CloseIPv4(o.First, o.Last, o.protocol()) }

// protocol returns "tcp" or "udp". An Opening may have been read from a file, so its own text must not go into a command that root
// runs.
func (o Opening) protocol() string {
	if o.Protocol == "udp" {
		return "udp"
	}
	return "tcp"
}

// HasLimits reports whether a rule may keep some clients from Docker's ports.
func (r *Rules) HasLimits() bool { return len(r.DockerUserLimits())+len(r.ForwardLimits()) > 0 }

// Openings returns the rules that open a port or a range to all IPv4 clients. There are none if no program manages the input,
// or if a rule may keep some clients from Docker's ports today.
func (r *Rules) Openings(port workload.Port) (all []Opening) {
	if r.HasLimits() || !port.Families.Includes(workload.IPv4) || port.Address.Is6() {
		return nil
	}

	for _, c := range r.chains {
		if f := r.manager(c); f != nil && c.hook == "input" && c.families.Includes(workload.IPv4) {
			all = append(all, Opening{f.Name, port.Host, port.Host + port.Following, protocolOf(port)})
		}
	}
	return slices.Compact(all)
}

// namedPorts matches the ports in a rule of either program.
var namedPorts = regexp.MustCompile(`\bdports? ` + nftValue)

// HasRuleFor reports whether an IPv4 input rule of ufw or firewalld names one of some ports. A further rule would then override the
// operator's choice, or have no effect.
func (r *Rules) HasRuleFor(ports workload.Port) bool {
	singles := (&workload.Spec{Ports: []workload.Port{ports}}).EachPort()
	names := func(rule rule) bool {
		list := namedPorts.FindStringSubmatch(rule.text)
		isForIPv4 := !strings.Contains(rule.text, "ipv6") && !strings.Contains(rule.text, "ip6 ")
		return list != nil && isForIPv4 && strings.Contains(rule.text, protocolOf(ports)) &&
			slices.ContainsFunc(singles, func(port workload.Port) bool { return toPorts(list[1])(packet{port: port}) })
	}

	return slices.ContainsFunc(r.chains, func(c *chain) bool {
		isInput := c.name == ufwInput || c.name == "ufw-before-input" || strings.HasPrefix(c.name, "filter_IN_")
		return isInput && slices.ContainsFunc(c.rules, names)
	})
}

// IsInputManaged reports whether only ufw or firewalld drops new IPv4 connections, so that their rules decide.
func (r *Rules) IsInputManaged() bool {
	return !slices.ContainsFunc(r.fromOutside(workload.Port{}, workload.IPv4), func(p packet) bool {
		return slices.ContainsFunc(r.droppers(p), func(d dropper) bool { return r.manager(d.base) == nil })
	})
}
