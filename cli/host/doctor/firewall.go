package doctor

import (
	"fmt"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"colloid.net/internal/hostnet/firewalls"
)

// firewall looks for base chains that drop by default. It does not evaluate their rules, so it only warns.
func (h Host) firewall(add report) string {
	if strings.Contains(h.text("proc/net/ip_tables_names"), "filter") {
		add(Warn, "legacy iptables rules are loaded and were not checked",
			fmt.Sprintf("make sure that they accept UDP port %d and traffic on interfaces named colloid*", h.Port))
	}

	known := firewalls.Loaded()
	for _, f := range known {
		add(Warn, f.Name+" drops the traffic of containers by default", "unless you have done so, run:\n"+withSudo(f.Allow)+
			"\nand open each public port, as with `"+withSudo(firewalls.OpenPort([]firewalls.Firewall{f}, "443/tcp"))+"`")
	}

	if firewalls.DockerUserCanDrop() {
		add(Warn, "the chain DOCKER-USER does not protect Colloid's ports, and may drop the traffic of containers", "follow "+firewalls.Guide)
	}
	if len(known) > 0 {
		return "" // that program manages the chains, and would discard rules that are added by hand
	}

	conn := &nftables.Conn{}
	chains, err := conn.ListChains()
	if err != nil {
		add(Warn, "cannot list nftables chains: "+err.Error(), "run `sudo colloid doctor`")
	}

	hasDocker := slices.ContainsFunc(chains, func(c *nftables.Chain) bool { return c.Name == "DOCKER-USER" })
	families := map[nftables.TableFamily]string{
		nftables.TableFamilyINet: "inet", nftables.TableFamilyIPv4: "ip", nftables.TableFamilyIPv6: "ip6",
	}
	for _, c := range chains {
		family := families[c.Table.Family]
		filtersIP := c.Hooknum != nil && family != ""
		if !filtersIP || strings.HasPrefix(c.Table.Name, "colloid") || !dropsByDefault(conn, c) {
			continue
		}

		name := family + " " + c.Table.Name + " " + c.Name
		fix := "unless such rules exist, add and save them with your firewall tool:\n"
		switch *c.Hooknum {
		case *nftables.ChainHookInput:
			add(Warn, "chain "+name+" drops incoming traffic by default",
				fmt.Sprintf("%snft insert rule %s udp dport %d accept\n%s\nand a rule for each public port, and for 80 and 443 on an edge",
					fix, name, h.Port, strings.Join(firewalls.ExemptContainers(name, "input"), "\n")))
		case *nftables.ChainHookForward:
			if c.Name == "FORWARD" && hasDocker {
				continue // bpfd lets the traffic pass Docker's policy
			}
			add(Warn, "chain "+name+" drops forwarded traffic by default, which cuts off containers",
				fix+strings.Join(firewalls.ExemptContainers(name, "forward"), "\n")+
					"\nif that chain protects a published port, first write input rules for the port")
		}
	}

	return "no chain drops traffic by default"
}

// peers reports the firewall programs that keep the cluster's other hosts out.
func (h Host) peers(add report) string {
	for _, f := range firewalls.Loaded() {
		open := firewalls.OpenPort([]firewalls.Firewall{f}, fmt.Sprintf("%d/udp", h.Port))
		add(Warn, f.Name+" keeps other hosts out by default", "if the cluster has several hosts, run `"+withSudo(open)+"`")
	}
	return ""
}

// withSudo puts sudo before each of some simple commands, which semicolons separate.
func withSudo(commands string) string { return "sudo " + strings.ReplaceAll(commands, "; ", "; sudo ") }

// dropsByDefault reports whether a chain has a drop policy, or ends in an unconditional drop or reject.
func dropsByDefault(conn *nftables.Conn, c *nftables.Chain) bool {
	if c.Policy != nil && *c.Policy == nftables.ChainPolicyDrop {
		return true
	}

	rules, _ := conn.GetRules(c.Table, c)
	if len(rules) == 0 {
		return false
	}

	for _, e := range rules[len(rules)-1].Exprs {
		switch e := e.(type) {
		case *expr.Counter, *expr.Log:
		case *expr.Reject:
			return true
		case *expr.Target:
			return e.Name == "REJECT"
		case *expr.Verdict:
			return e.Kind == expr.VerdictDrop
		default:
			return false
		}
	}

	return false
}
