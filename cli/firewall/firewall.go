// Package firewall reads a host's packet filter, and answers a few questions about it: whom a published port would lose or gain
// under Colloid, and whether containers could work at all.
//
// It is no evaluator of firewalls. Except in [Rules.Translate], it follows only the rules that decide by an interface, a port or a
// connection's state, and passes over every rule that concerns some clients and not others.
package firewall

import (
	"slices"
	"strings"

	"colloid.net/internal/hostnet/firewalls"
	"colloid.net/internal/workload"
)

// Rules are the filter chains of a host.
type Rules struct {
	chains []*chain
	uplink string // the interface of the default route, or ""
}

// chain is a chain of iptables or nftables.
type chain struct {
	table, name string // a table is named by its program, or as in "inet filter"
	isIPTables  bool
	isLegacy    bool
	families    workload.Families

	hook  string // of a base chain: input, forward or output
	drops bool   // by its policy
	rules []rule
}

// dockerUser is the chain in which an administrator filters the traffic of Docker's containers.
const dockerUser = "DOCKER-USER"

func (r *Rules) find(table, name string) *chain {
	if at := slices.IndexFunc(r.chains, func(c *chain) bool { return c.table == table && c.name == name }); at >= 0 {
		return r.chains[at]
	}
	return nil
}

// manager returns the program that writes a base chain, or nil.
func (r *Rules) manager(c *chain) *firewalls.Firewall {
	switch {
	case c.table == "inet firewalld":
		return &firewalls.Firewalld
	case r.find(c.table, ufwInput) != nil || r.find(c.table, "ufw6-user-input") != nil:
		return &firewalls.UFW
	}
	return nil
}

// DockerUserLimits returns all rules of each chain DOCKER-USER that can drop a packet, itself or through another chain.
func (r *Rules) DockerUserLimits() (texts []string) {
	for _, c := range r.chains {
		if c.name != dockerUser || !slices.ContainsFunc(c.rules, func(rule rule) bool { return rule.verdict >= drop }) {
			continue
		}

		for _, rule := range c.rules {
			texts = append(texts, c.table+" "+rule.text)
		}
	}
	return texts
}

// ForwardLimits returns the names of the hand-written forwarding chains that can drop a connection. Like DOCKER-USER, such a chain
// may guard the ports that Docker publishes.
func (r *Rules) ForwardLimits() (names []string) {
	for _, c := range r.chains {
		if c.hook != "forward" || r.manager(c) != nil {
			continue
		}

		isLimit := func(rule rule) bool {
			return rule.verdict == drop && !strings.Contains(strings.ToLower(rule.text), "invalid")
		}
		if (c.drops && !r.isDockers(c)) || slices.ContainsFunc(c.rules, isLimit) {
			names = append(names, c.table+" "+c.name)
		}
	}
	return names
}

// isDockers reports whether Docker has set the policy of a base chain.
func (r *Rules) isDockers(c *chain) bool {
	return r.manager(c) == nil && slices.ContainsFunc(c.rules, func(rule rule) bool { return rule.target == dockerUser })
}

// fromOutside returns a new connection to a port, as it arrives on the uplink and on any other interface.
func (r *Rules) fromOutside(port workload.Port, family workload.Families) []packet {
	p := packet{hook: "input", family: family, port: port, state: "new"}
	return []packet{p.from(r.uplink), p.from("")}
}

// DropsInput reports whether the host drops new IPv4 connections unless a rule allows them.
func (r *Rules) DropsInput() bool {
	return slices.ContainsFunc(r.fromOutside(workload.Port{}, workload.IPv4), func(p packet) bool { return len(r.droppers(p)) > 0 })
}

// Lists reports whether ufw or firewalld opens a single port to all clients of one IP version.
func (r *Rules) Lists(port workload.Port, family workload.Families) bool {
	for _, p := range r.fromOutside(port, family) {
		// A program that accepts every port has listed none.
		closed := p
		closed.port = workload.Port{}
		if !slices.ContainsFunc(r.droppers(closed), func(d dropper) bool { return r.manager(d.base) != nil }) {
			return false
		}

		// Of another firewall, nothing is known but that it drops by default.
		isForeign := func(d dropper) bool { return r.manager(d.base) == nil }
		if len(r.droppers(p)) > 0 || slices.ContainsFunc(r.droppers(closed), isForeign) {
			return false
		}
	}
	return true
}

func protocolOf(port workload.Port) string {
	if port.Protocol == workload.UDP {
		return "udp"
	}
	return "tcp"
}

// containerBridge is the interface of a host's containers.
const containerBridge = "colloid0"

// Obstacle is a firewall that drops the traffic of containers.
type Obstacle struct {
	Name string
	// Commands let that traffic pass. They are empty for DOCKER-USER, whose limits an exemption would silently lift.
	Commands string
	// OutlastsBoot is set if the commands also save their rules.
	OutlastsBoot bool
}

// Obstacles returns the firewalls under which a container could not work. It looks only at IPv4, which every container needs.
func (r *Rules) Obstacles() (obstacles []Obstacle) {
	dns := workload.Port{Host: 53, Protocol: workload.UDP}
	for _, p := range []packet{
		{hook: "input", in: containerBridge, port: dns, state: "new"},
		{hook: "forward", in: containerBridge, state: "new"},
		{hook: "forward", in: r.uplink, out: containerBridge, state: "established"},
		{hook: "output", out: containerBridge, state: "new"},
	} {
		p.family = workload.IPv4
		for _, d := range r.droppers(p) {
			// bpfd exempts containers from Docker's policy, but cannot write legacy rules.
			isExempt := d.last == nil && r.isDockers(d.base) && !d.base.isLegacy
			if obstacle := r.obstacleOf(d); !isExempt && !slices.Contains(obstacles, obstacle) {
				obstacles = append(obstacles, obstacle)
			}
		}
	}
	return obstacles
}

func (r *Rules) obstacleOf(d dropper) Obstacle {
	switch manager := r.manager(d.base); {
	case slices.Contains(d.path, dockerUser) && r.routingChain() == nil:
		return Obstacle{Name: "the chain " + dockerUser}
	case manager != nil:
		return Obstacle{manager.Name, manager.Allow, true}
	case d.last == nil && r.isDockers(d.base):
		return Obstacle{"Docker's policy for the chain " + d.base.name, firewalls.Docker.Allow, true}
	case d.base.isIPTables:
		return Obstacle{Name: "iptables", Commands: firewalls.Other.Allow}
	}

	name := d.base.table + " " + d.base.name
	return Obstacle{Name: "the chain " + name, Commands: strings.Join(firewalls.ExemptContainers(name, d.base.hook), "; ")}
}
