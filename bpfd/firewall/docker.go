package firewall

import (
	"bytes"
	"fmt"
	"log/slog"
	"reflect"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"

	"colloid.net/internal/hostnet/firewalls"
	"colloid.net/internal/hostnet/nft"
)

// exemptionComment tells the rules of passDockerPolicy from equal ones of the administrator.
var exemptionComment = userdata.AppendString(nil, userdata.TypeComment, "added by Colloid")

// passDockerPolicy exempts Colloid's interfaces from the policy that dockerd gives the chain FORWARD, which drops all
// traffic but Docker's own. The rules go last, so those of the administrator still apply. If ufw is loaded, the policy may be
// its own, and is left alone. firewalld has a table of its own.
func passDockerPolicy(conn *nftables.Conn, family nftables.TableFamily) {
	table := &nftables.Table{Family: family, Name: "filter"}
	chain, err := conn.ListChain(table, "FORWARD")
	if err != nil || chain.Policy == nil || *chain.Policy != nftables.ChainPolicyDrop {
		return
	}

	rules, err := conn.GetRules(table, chain)
	if err != nil || !slices.ContainsFunc(rules, jumpsToDocker) {
		return
	}

	for _, match := range []nft.Expr{nft.Input("colloid*"), nft.Output("colloid*")} {
		isPresent := slices.ContainsFunc(rules, func(r *nftables.Rule) bool {
			return len(r.Exprs) > len(match) && reflect.DeepEqual(nft.Expr(r.Exprs[:len(match)]), match)
		})
		if isPresent || slices.Contains(firewalls.Loaded(), firewalls.UFW) {
			continue
		}

		accept := slices.Concat(match, nft.Expr{&expr.Counter{}}, nft.Accept)
		conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: accept, UserData: exemptionComment})
		if conn.Flush() == nil { // otherwise the Monitor reports the dropped traffic
			slog.Info("added a rule that lets container traffic pass Docker's policy", "chain", chain.Name)
		}
	}
}

// removeExemptions deletes the rules that passDockerPolicy has added.
func removeExemptions(family nftables.TableFamily) error {
	conn := new(nftables.Conn)
	table := &nftables.Table{Family: family, Name: "filter"}
	rules, _ := conn.GetRules(table, &nftables.Chain{Name: "FORWARD"}) // nothing is added to a chain that cannot be read

	for _, rule := range rules {
		if bytes.Equal(rule.UserData, exemptionComment) {
			_ = conn.DelRule(rule) // it fails only for a rule without a handle
		}
	}

	if err := conn.Flush(); err != nil {
		return fmt.Errorf("remove Colloid's rules from the chain FORWARD: %w", err)
	}

	return nil
}

func jumpsToDocker(r *nftables.Rule) bool {
	return slices.ContainsFunc(r.Exprs, func(e expr.Any) bool {
		verdict, ok := e.(*expr.Verdict)
		return ok && verdict.Chain == "DOCKER-USER"
	})
}
