package firewall

import (
	"slices"

	"colloid.net/internal/workload"
)

// packet is what is known of some traffic. A rule that asks for anything else does not apply to it.
type packet struct {
	hook    string
	family  workload.Families
	in, out string        // "" is an interface that no rule names
	port    workload.Port // without a number, it is a port that no rule names
	state   string        // new or established
}

func (p packet) from(in string) packet {
	p.in = in
	return p
}

// verdict is what a rule does to a packet. Those from drop on may end in a drop.
type verdict int

const (
	next verdict = iota // the next rule decides
	accept
	leave // return to the calling chain
	drop
	jump
	jumpForGood // goto
)

// rule is one rule of a chain.
type rule struct {
	text       string
	conditions []func(packet) bool
	verdict    verdict
	target     string // of a jump
}

func (r *rule) appliesTo(p packet) bool {
	return !slices.ContainsFunc(r.conditions, func(holds func(packet) bool) bool { return !holds(p) })
}

// dropper is the place where a base chain drops a packet.
type dropper struct {
	base *chain
	path []string // the chains that the packet has entered
	last *rule    // nil for the policy
}

// droppers returns the base chains that drop a packet. The kernel asks all of them.
func (r *Rules) droppers(p packet) (all []dropper) {
	for _, c := range r.chains {
		if c.hook != p.hook || !c.families.Includes(p.family) {
			continue
		}

		w := walk{rules: r, packet: p}
		last, path := w.through(c, nil)
		dropsByPolicy := last == nil && c.drops
		dropsByRule := last != nil && last.verdict == drop
		if dropsByPolicy || dropsByRule {
			all = append(all, dropper{c, path, last})
		}
	}
	return all
}

// walk follows one packet through a base chain.
type walk struct {
	rules   *Rules
	packet  packet
	entered []*chain
}

// through returns the rule that accepts or drops the packet, with the chains that lead there, or nil if the chain returns.
func (w *walk) through(c *chain, path []string) (*rule, []string) {
	// A chain that has returned once would return again.
	if c == nil || slices.Contains(w.entered, c) {
		return nil, nil
	}
	w.entered = append(w.entered, c)
	path = append(slices.Clip(path), c.name)

	for i := range c.rules {
		rule := &c.rules[i]
		if !rule.appliesTo(w.packet) {
			continue
		}

		switch rule.verdict {
		case accept, drop:
			return rule, path
		case leave:
			return nil, nil
		case jump, jumpForGood:
			last, further := w.through(w.rules.find(c.table, rule.target), path)
			if last != nil || rule.verdict == jumpForGood {
				return last, further
			}
		}
	}
	return nil, nil
}
