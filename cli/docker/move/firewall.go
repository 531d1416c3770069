package move

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/firewall"
	"colloid.net/cli/plan"
	"colloid.net/internal/hostnet/firewalls"
	"colloid.net/internal/workload"
)

// checkFirewall refuses a move after which the host's firewall would decide otherwise. Docker's ports pass the forwarding rules
// and bypass the input rules, and with Colloid's ports it is the reverse.
func (m *Move) checkFirewall(ctx context.Context, _ *client.Session, p *proposal) ([]accept.Refusal, error) {
	text, err := m.app.AsRoot().Output(ctx, "sh", "-ec", firewall.Script)
	if err != nil {
		return nil, exit.Wrap("read the host's firewall", err)
	}

	// The advice for a port that Docker keeps private would open that port to all.
	ports := slices.DeleteFunc(portsBeyondLoopback(m.Workloads), func(port publicPort) bool { return slices.Contains(p.widerPorts, port) })
	return firewallRefusals(firewall.Parse(string(text)), ports), nil
}

func firewallRefusals(rules *firewall.Rules, ports []publicPort) (refusals []accept.Refusal) {
	const seeGuide = "\n  Write input rules that admit the same clients, as in " + firewalls.Guide + "."

	// Copied to the input, these rules would close SSH or guard nothing, so only the operator can translate them.
	if limits := rules.DockerUserLimits(); len(limits) > 0 {
		refusals = append(refusals, accept.Refusal{Kind: accept.DockerUser,
			Cause: "the chain DOCKER-USER guards Docker's containers with these rules, and would not guard Colloid's:\n    " +
				strings.Join(limits, "\n    ") + seeGuide})
	}

	switch limits := rules.ForwardLimits(); {
	case rules.DropsInput():
		for _, port := range ports {
			if refusal := checkPortIsOpen(rules, port); refusal.Cause != "" {
				refusals = with(refusals, refusal)
			}
		}
	case len(limits) > 0 && len(ports) > 0:
		refusals = append(refusals, accept.Refusal{Kind: accept.Firewall,
			Cause: "the forwarding rules in " + strings.Join(limits, " and ") + " may guard Docker's ports, and would not guard Colloid's" + seeGuide})
	}

	for _, obstacle := range rules.Obstacles() {
		remedy := seeGuide + " Only then exempt Colloid's containers."
		if obstacle.Commands != "" {
			remedy = "\n  To allow that traffic, run these commands as root, and keep their rules for the next boot:\n    " + obstacle.Commands
		}
		refusals = append(refusals, accept.Refusal{Cause: obstacle.Name + " drops the traffic of Colloid's containers" + remedy})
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
			ports = append(ports, publicPort{workload.Port{Host: 80}, "the edge"}, publicPort{workload.Port{Host: 443}, "the edge"})
		}
	}
	return ports
}

// checkPortIsOpen returns the refusal for a port whose clients a firewall that drops by default may lock out, or else an empty one.
func checkPortIsOpen(rules *firewall.Rules, port publicPort) accept.Refusal {
	isClosed := func(single workload.Port) bool { return !rules.Lists(single, workload.IPv4) }
	if !slices.ContainsFunc((&workload.Spec{Ports: []workload.Port{port.Port}}).EachPort(), isClosed) {
		return accept.Refusal{}
	}

	message := fmt.Sprintf("the host's firewall drops by default, and does not list port %s of %s as open to all\n"+
		"  Docker's ports bypass the input rules, but Colloid's ports obey them.", port.HostString(), port.owner)
	local := port.Port
	local.Bind(netip.AddrFrom4([4]byte{127, 0, 0, 1}))

	switch command := rules.OpenIPv4(port.Port); {
	case port.Database() != "":
		message += fmt.Sprintf("\n  If only this host uses that %s server, write %q in the service's `ports`.", port.Database(), local)
	case command != "":
		message += "\n  To keep that port open to all IPv4 clients, run this as root:\n    " + command
		return accept.Refusal{Cause: message, Kind: accept.Firewall, Object: port.HostString()}
	}
	return accept.Refusal{Cause: message + "\n  To admit clients, write input rules for them, as in " + firewalls.Guide + ".", Kind: accept.Firewall, Object: port.HostString()}
}
