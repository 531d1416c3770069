package firewall

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"colloid.net/internal/hostnet/firewalls"
	"colloid.net/internal/workload"
)

// A common way to make ufw guard Docker's ports is a jump from DOCKER-USER to ufw's routes, perhaps followed by rules that admit the
// private networks and drop the rest. Such rules are simple enough to be translated into input rules.

// The chains in which ufw keeps the operator's IPv4 rules.
const (
	ufwRoutes = "ufw-user-forward"
	ufwInput  = "ufw-user-input"
)

// admission is the verdict on the new connections of some clients. In a list, the first that applies decides.
type admission struct {
	in     string // the interface, or "" for any
	source netip.Prefix
	allows bool
}

var everyone = netip.MustParsePrefix("0.0.0.0/0")

func (a admission) isForAll() bool { return a.in == "" && a.source == everyone }

// Translation says how ufw's input rules could admit the same IPv4 clients to a port as its routes do under Docker.
type Translation struct {
	Commands []string // in the order in which they must run
	// IsPublic is set if all clients are admitted.
	IsPublic bool
	// IsInPlace is set if the input rules already have that effect.
	IsInPlace bool
}

// routingChain returns the IPv4 chain DOCKER-USER if it jumps to ufw's routes, or nil.
func (r *Rules) routingChain() *chain {
	for _, c := range r.chains {
		jumps := slices.ContainsFunc(c.rules, func(rule rule) bool { return rule.target == ufwRoutes })
		isForIPv4 := c.isIPTables && c.families == workload.IPv4
		if c.name == dockerUser && isForIPv4 && jumps {
			return c
		}
	}
	return nil
}

// Translate returns the input rules for a published port or range, whose container has some addresses. It returns nil unless
// DOCKER-USER jumps to ufw's routes, and this package understands each rule that may apply.
func (r *Rules) Translate(ports workload.Port, container []netip.Addr) *Translation {
	start := r.routingChain()
	if start == nil || len(r.ForwardLimits()) > 0 {
		return nil
	}

	t := &Translation{IsInPlace: true}
	var wanted []admission
	for i, port := range (&workload.Spec{Ports: []workload.Port{ports}}).EachPort() {
		// The forwarding rules see the container's address and port. Docker accepts whatever they do not drop.
		inner := workload.Port{Host: port.Container, Protocol: port.Protocol}
		forwarded := r.admissions(start, connection{inner, container}, true)
		if forwarded == nil || (i > 0 && !slices.Equal(forwarded, wanted)) {
			return nil
		}

		wanted = forwarded
		present := r.admissions(r.find(start.table, ufwInput), connection{port: port}, !r.DropsInput())
		t.IsInPlace = t.IsInPlace && slices.Equal(present, wanted)
	}

	t.IsPublic = len(wanted) == 1 && wanted[0].allows
	for _, a := range wanted {
		if isDefault := a.isForAll() && !a.allows && r.DropsInput(); !isDefault {
			t.Commands = append(t.Commands, a.command(ports))
		}
	}
	return t
}

func (a admission) command(ports workload.Port) string {
	verb := "deny"
	if a.allows {
		verb = "allow"
	}
	if a.in != "" {
		verb += " in on " + a.in
	}

	numbers := firewalls.UFW.Range(ports.Host, ports.Host+ports.Following)
	return fmt.Sprintf("ufw %s from %s to any port %s proto %s", verb, a.source, numbers, protocolOf(ports))
}

// connection is the first packet of any client.
type connection struct {
	port         workload.Port // as the rules see it
	destinations []netip.Addr  // empty if they are unknown
}

// admissions returns a chain's verdicts, of which only the last is for all clients. It returns nil if it does not understand a rule.
func (r *Rules) admissions(c *chain, to connection, allowsByDefault bool) []admission {
	w := admissionWalk{rules: r, connection: to, allowsByDefault: allowsByDefault}
	if c == nil || !w.through(c, admission{source: everyone}, 0) {
		return nil
	}

	all := append(w.found, admission{source: everyone, allows: allowsByDefault})
	all = all[:slices.IndexFunc(all, admission.isForAll)+1]

	// A verdict just before the last one is redundant if it is the same.
	for last := len(all) - 1; last > 0 && all[last-1].allows == all[last].allows; last-- {
		all = slices.Delete(all, last-1, last)
	}

	var distinct []admission
	for _, a := range all {
		if !slices.Contains(distinct, a) {
			distinct = append(distinct, a)
		}
	}
	return distinct
}

// admissionWalk follows the connections of all clients at once.
type admissionWalk struct {
	connection
	rules           *Rules
	allowsByDefault bool
	found           []admission
	steps           int
}

// walkStepsMax ends a walk through chains that call each other.
const walkStepsMax = 100_000

// through adds the verdicts of a chain that some clients enter, and reports whether it has understood that chain.
func (w *admissionWalk) through(c *chain, entering admission, depth int) bool {
	const depthMax = 8
	for _, rule := range c.rules {
		w.steps++
		if rule.verdict == next || strings.HasPrefix(rule.target, "ufw-user-logging") {
			continue
		}

		clients, applies, isUnderstood := w.clientsOf(rule, entering)
		if !applies {
			continue
		}

		switch target := w.rules.find(c.table, rule.target); {
		case !isUnderstood || w.steps > walkStepsMax:
			return false
		case rule.verdict == jump && target != nil && depth < depthMax:
			if !w.through(target, clients, depth+1) {
				return false
			}
		case rule.verdict == accept, rule.verdict == drop, rule.verdict == leave && depth == 0:
			clients.allows = rule.verdict == accept || (rule.verdict == leave && w.allowsByDefault)
			w.found = append(w.found, clients)
		default:
			return false
		}
	}
	return true
}

// clientsOf returns those of some clients to which a rule applies. If a rule is not understood, it may apply.
func (w *admissionWalk) clientsOf(r rule, clients admission) (_ admission, applies, isUnderstood bool) {
	text := iptablesSyntax.ending.ReplaceAllString(iptablesSyntax.comment.ReplaceAllString(r.text, ""), "")
	words := strings.Fields(strings.Replace(text, " --tcp-flags FIN,SYN,RST,ACK SYN", "", 1))
	if slices.Contains(words, "!") || len(words)%2 != 0 {
		return clients, true, false
	}

	p := packet{port: w.port, state: "new"}
	applies, isUnderstood = true, true
	for pair := range slices.Chunk(words, 2) {
		holds := true
		prefix, err := netip.ParsePrefix(pair[1])

		switch option, value := pair[0], pair[1]; {
		case option == "-A" || (option == "-m" && slices.Contains([]string{"tcp", "udp", "multiport", "conntrack", "state"}, value)):
		case option == "-p":
			holds = hasProtocol(value)(p)
		case option == "--dport" || option == "--dports":
			holds = toPorts(value)(p)
		case option == "--ctstate" || option == "--state":
			holds = inState(value)(p)
		case option == "--sport" && value == "53": // this is meant for the answers of name servers
			holds = false
		case option == "-i" && isBridge(value), option == "-o" && strings.HasPrefix(value, "colloid"):
			holds = false
		case option == "-i" && clients.in == "":
			clients.in = value
		case option == "-s" && err == nil:
			holds = clients.source.Overlaps(prefix)
			if prefix.Bits() > clients.source.Bits() {
				clients.source = prefix
			}
		case option == "-d" && err == nil && len(w.destinations) > 0:
			holds = slices.ContainsFunc(w.destinations, prefix.Contains)
		default:
			isUnderstood = false
		}
		applies = applies && holds
	}
	return clients, applies, isUnderstood
}

// isBridge reports whether an interface has containers, and no clients.
func isBridge(name string) bool {
	return slices.ContainsFunc([]string{"colloid", "docker", "br-"}, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
}
