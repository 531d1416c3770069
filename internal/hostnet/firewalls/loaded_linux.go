package firewalls

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// Loaded returns the known programs whose rules are loaded.
func Loaded() []Firewall {
	chains, _ := new(nftables.Conn).ListChains()
	return slices.DeleteFunc([]Firewall{UFW, Firewalld}, func(f Firewall) bool {
		return !slices.ContainsFunc(chains, func(c *nftables.Chain) bool { return c.Name == f.sign || c.Table.Name == f.sign })
	})
}

// DockerUserCanDrop reports whether the chain DOCKER-USER has a rule that drops packets, or that leads to another chain.
func DockerUserCanDrop() bool {
	canDrop := func(e expr.Any) bool {
		switch e := e.(type) {
		case *expr.Verdict:
			return e.Kind != expr.VerdictAccept && e.Kind != expr.VerdictReturn
		case *expr.Target:
			return e.Name == "REJECT"
		case *expr.Reject:
			return true
		}
		return false
	}

	for _, family := range []nftables.TableFamily{nftables.TableFamilyIPv4, nftables.TableFamilyIPv6} {
		table := &nftables.Table{Family: family, Name: "filter"}
		rules, _ := new(nftables.Conn).GetRules(table, &nftables.Chain{Name: Docker.sign}) // most hosts have no Docker
		if slices.ContainsFunc(rules, func(r *nftables.Rule) bool { return slices.ContainsFunc(r.Exprs, canDrop) }) {
			return true
		}
	}
	return false
}
