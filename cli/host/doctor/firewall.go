package doctor

import (
	"fmt"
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
		if f.Name == "Docker" && len(known) == 1 {
			continue // bpfd lets the traffic pass
		}

		fix := "unless you have done so, run:\n" + f.Allow
		if open := firewalls.OpenPort([]firewalls.Firewall{f}, fmt.Sprintf("%d/udp", h.Port)); open != "" {
			fix += "\n" + open + "\nand open each published port in the same way, and 80/tcp and 443/tcp on an edge"
		}
		add(Warn, f.Name+" drops the traffic of containers by default", fix)
	}

	if firewalls.OpenPort(known, "") != "" {
		return "" // that program manages the chains, and would discard rules that are added by hand
	}

	conn := &nftables.Conn{}
	chains, err := conn.ListChains()
	if err != nil {
		add(Warn, "cannot list nftables chains: "+err.Error(), "run `sudo colloid doctor`")
	}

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
		rule := "nft insert rule " + name
		switch *c.Hooknum {
		case *nftables.ChainHookInput:
			add(Warn, "chain "+name+" drops incoming traffic by default",
				fmt.Sprintf("%s%s udp dport %d accept\n%[2]s iifname 'colloid*' accept\nand a rule for each published port, and for 80 and 443 on an edge", fix, rule, h.Port))
		case *nftables.ChainHookForward:
			if len(known) > 0 && c.Name == "FORWARD" {
				continue // Docker's
			}
			add(Warn, "chain "+name+" drops forwarded traffic by default, which cuts off containers",
				fix+rule+" iifname 'colloid*' accept\n"+rule+" oifname 'colloid*' accept")
		}
	}

	return "no chain drops traffic by default"
}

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
