package move

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"colloid.net/cli/accept"
	"colloid.net/cli/exit"
	"colloid.net/cli/firewall"
	"colloid.net/cli/plan"
	"colloid.net/internal/hostnet/firewalls"
	"colloid.net/internal/workload"
)

// Docker's ports pass the forwarding rules and bypass the input rules, and with Colloid's ports it is the reverse. So a move is
// refused if the host's firewall would then decide otherwise.

const seeGuide = "Write input rules that admit the same clients, as in " + firewalls.Guide + "."

func (set *Set) readFirewall(ctx context.Context) (*firewall.Rules, error) {
	text, err := set.app.AsRoot().Output(ctx, "sh", "-ec", firewall.Script)
	return firewall.Parse(string(text)), exit.Wrap("read the host's firewall", err)
}

// checkFirewall returns the refusals for all members. It follows checkReach.
func (set *Set) checkFirewall(ctx context.Context) ([]accept.Refusal, error) {
	rules, err := set.readFirewall(ctx)
	if err != nil {
		return nil, err
	}

	// The advice for a port that Docker keeps private would open that port to all.
	var ports []publicPort
	for _, m := range set.members {
		for _, port := range portsBeyondLoopback(m.Workloads) {
			if !slices.Contains(m.proposal.widerPorts, port) {
				ports = with(ports, port)
			}
		}
	}
	return append(set.refuseObstacles(rules), set.refusePorts(rules, ports)...), nil
}

// refuseObstacles refuses the firewalls that drop the traffic of containers.
func (set *Set) refuseObstacles(rules *firewall.Rules) (refusals []accept.Refusal) {
	for _, obstacle := range rules.Obstacles() {
		r := accept.Refusal{Cause: obstacle.Name + " drops the traffic of Colloid's containers"}
		switch {
		case obstacle.Commands == "":
			r.Remedy = seeGuide + " Only then exempt Colloid's containers."
		case obstacle.OutlastsBoot:
			r.Remedy = "To allow that traffic, run these commands as root:\n  " + obstacle.Commands
		default:
			r.Remedy = "To allow that traffic, run these commands as root, and keep their rules for the next boot:\n  " + obstacle.Commands
		}

		// Rules that the next boot forgets would take the sites down then, and only the operator knows how this host saves them.
		if obstacle.OutlastsBoot && !rules.HasLimits() {
			r.Step = set.exemptionStep(obstacle)
		}
		refusals = append(refusals, r)
	}
	return refusals
}

// refusePorts refuses the ports that would have other clients.
func (set *Set) refusePorts(rules *firewall.Rules, ports []publicPort) (refusals []accept.Refusal) {
	var closed []publicPort
	isTranslated := len(ports) > 0
	for _, port := range ports {
		translation := rules.Translate(port.Port, set.addressesBehind(port))
		isTranslated = isTranslated && translation != nil

		switch {
		case translation != nil && !translation.IsInPlace:
			refusals = append(refusals, refuseRouted(rules, port, translation))
		case translation == nil && rules.DropsInput() && !isOpen(rules, port):
			closed = append(closed, port)
		}
	}
	refusals = append(refusals, set.refuseClosed(rules, closed)...)

	// Copied to the input, these rules would close SSH or guard nothing.
	if limits := rules.DockerUserLimits(); len(limits) > 0 {
		r := accept.Refusal{Kind: accept.DockerUser, Remedy: seeGuide}
		r.Cause = "the chain DOCKER-USER protects Docker's containers with these rules, and would not protect Colloid's:\n    " + strings.Join(limits, "\n    ")
		if isTranslated {
			r.Remedy = "Once no port is refused, ufw's input rules admit the same IPv4 clients. They do not limit the containers' outgoing traffic."
		}
		refusals = append(refusals, r)
	}

	if limits := rules.ForwardLimits(); len(limits) > 0 && len(ports) > 0 && !rules.DropsInput() {
		refusals = append(refusals, accept.Refusal{
			Kind:   accept.Firewall,
			Cause:  "the forwarding rules in " + strings.Join(limits, " and ") + " may protect Docker's ports, and would not protect Colloid's",
			Remedy: seeGuide,
		})
	}
	return refusals
}

// publicPort is a port or a range that has clients on other machines.
type publicPort struct {
	workload.Port
	owner string
}

func portsBeyondLoopback(workloads []plan.Desired) (ports []publicPort) {
	for _, d := range workloads {
		for _, port := range d.Spec.Ports {
			if port.Host != 0 && !port.Address.IsLoopback() {
				ports = append(ports, publicPort{port, d.Name()})
			}
		}

		if len(d.Spec.Ingress) > 0 {
			ports = append(ports, publicPort{workload.Port{Host: 80, Container: 80}, "the edge"}, publicPort{workload.Port{Host: 443, Container: 443}, "the edge"})
		}
	}
	return ports
}

// addressesBehind returns the IPv4 addresses of the container to which Docker forwards a port.
func (set *Set) addressesBehind(port publicPort) (addresses []netip.Addr) {
	for _, c := range set.first().survey.docker.Containers {
		for _, network := range c.NetworkSettings.Networks {
			if address, err := netip.ParseAddr(network.IPAddress); err == nil && publishes(c, port.Port) {
				addresses = append(addresses, address)
			}
		}
	}
	return addresses
}

func isOpen(rules *firewall.Rules, port publicPort) bool {
	isClosed := func(single workload.Port) bool { return !rules.Lists(single, workload.IPv4) }
	return !slices.ContainsFunc((&workload.Spec{Ports: []workload.Port{port.Port}}).EachPort(), isClosed)
}

// refuseRouted refuses a port whose clients ufw's routes choose.
func refuseRouted(rules *firewall.Rules, port publicPort, t *firewall.Translation) accept.Refusal {
	r := accept.Refusal{Kind: accept.Firewall, Object: port.HostString()}
	r.Cause = fmt.Sprintf("ufw's input rules admit other clients to port %s of %s than its routes do", port.HostString(), port.owner)
	if t.IsPublic && port.Database() != "" {
		r.Remedy = adviseOnDatabase(port)
		return r
	}

	r.Remedy = "Docker's ports obey the routes, but Colloid's ports obey the input rules."
	if rules.HasRuleFor(port.Port) {
		r.Remedy += "\nDelete the input rules for that port, which `ufw status numbered` lists."
	}
	if len(t.Commands) > 0 {
		r.Remedy += "\nTo keep the same IPv4 clients, run this as root:\n  " + strings.Join(t.Commands, "; ")
	}
	return r
}

// refuseClosed refuses the ports whose clients a firewall that drops by default may lock out.
func (set *Set) refuseClosed(rules *firewall.Rules, ports []publicPort) (refusals []accept.Refusal) {
	mayOpen := func(port publicPort) bool {
		isPlain := len(rules.Openings(port.Port)) > 0 && rules.IsInputManaged() && !rules.HasRuleFor(port.Port)
		return isPlain && port.Database() == "" && !set.app.Accepted.Lifts(accept.Firewall, port.HostString())
	}
	step := set.openingStep(rules, slices.DeleteFunc(slices.Clone(ports), func(port publicPort) bool { return !mayOpen(port) }))

	for _, port := range ports {
		r := accept.Refusal{Kind: accept.Firewall, Object: port.HostString(), Remedy: "Docker's ports bypass the input rules, but Colloid's ports obey them.\n"}
		r.Cause = fmt.Sprintf("the host's firewall drops by default, and does not list port %s of %s as open to all", port.HostString(), port.owner)
		if mayOpen(port) {
			r.Step = step
		}

		switch openings := rules.Openings(port.Port); {
		case port.Database() != "":
			r.Remedy += adviseOnDatabase(port)
		case len(openings) > 0:
			r.Remedy += "To keep that port open to all IPv4 clients, run this as root:\n  " + script(openings, firewall.Opening.Open)
		default:
			r.Remedy += writeInputRules
		}
		refusals = append(refusals, r)
	}
	return refusals
}

const writeInputRules = "To admit clients, write input rules for them, as in " + firewalls.Guide + "."

func adviseOnDatabase(port publicPort) string {
	local := port.Port
	local.Bind(netip.AddrFrom4([4]byte{127, 0, 0, 1}))
	return fmt.Sprintf("If only this host uses that %s server, write %q in the service's `ports`.\n%s", port.Database(), local, writeInputRules)
}
