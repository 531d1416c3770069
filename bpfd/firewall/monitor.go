package firewall

import (
	"net/netip"
	"strings"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"colloid.net/bpfd/tunnel"
	"colloid.net/internal/nft"
	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
)

const monitorTable = "colloid-cluster-monitor"

// The alarm clears once connections have passed without a drop for passingTime, or after quietTime without traffic.
const (
	passingTime = 3 * time.Second
	quietTime   = 10 * time.Minute
)

// Monitor detects other firewalls that drop container traffic. It counts new connections before and after their
// chains, which works for any firewall, including iptables-legacy. The zero value is ready to use.
type Monitor struct {
	subnet        netip.Prefix
	before, after *nftables.Chain
	passed        uint64
	dropped       uint64
	lastDrop      time.Time
	alarm         *bpfpb.Alarm
}

// Check reads the counters and returns an alarm or nil. Call it every second.
func (m *Monitor) Check(c tunnel.Config) *bpfpb.Alarm {
	// In this order, only packets that are between the two chains can look dropped, and only for microseconds.
	entered, ok := count(m.before)
	passed, complete := count(m.after)
	if subnet := c.Range.Prefix6(clusternet.Prefix(c.Subnet)); !ok || !complete || m.subnet != subnet {
		*m = Monitor{subnet: subnet}
		m.install(c)
		return nil
	}
	if entered > passed+m.dropped {
		time.Sleep(10 * time.Millisecond)
		if passed, ok = count(m.after); !ok {
			return m.alarm
		}
	}
	switch since := time.Since(m.lastDrop); {
	case entered > passed+m.dropped:
		m.dropped, m.lastDrop, m.alarm = entered-passed, time.Now(), diagnose()
		m.alarm.Critical = passed == m.passed // partial filtering may be intended
		m.passed = passed
	case since > quietTime, since > passingTime && passed > m.passed:
		m.alarm, m.passed = nil, passed
	}
	return m.alarm
}

func (m *Monitor) install(c tunnel.Config) {
	b := nft.NewBatch()
	table := b.Table(nftables.TableFamilyINet, monitorTable)
	// The second chain is registered first, so a packet in flight is not counted as dropped.
	m.after = b.Chain(table, "passed", nftables.ChainTypeFilter, nftables.ChainHookForward, afterFirewalls)
	m.before = b.Chain(table, "entered", nftables.ChainTypeFilter, nftables.ChainHookForward, beforeFirewalls+1)
	for _, chain := range []*nftables.Chain{m.before, m.after} {
		for _, match := range []nft.Expr{toTunnel, nft.To(clusternet.Prefix(c.Subnet)), nft.To(m.subnet)} {
			b.Rule(chain, nft.New, match, nft.Expr{&expr.Counter{}}, nft.Accept)
		}
	}
	_, _ = b.Commit() // the next check tries again
}

func count(chain *nftables.Chain) (packets uint64, ok bool) {
	if chain == nil {
		return 0, false
	}
	rules, _ := new(nftables.Conn).GetRules(chain.Table, chain)
	for _, rule := range rules {
		for _, e := range rule.Exprs {
			if counter, ok := e.(*expr.Counter); ok {
				packets += counter.Packets
			}
		}
	}
	return packets, len(rules) > 0
}

// diagnose names the firewalls that are installed, with the commands that let container traffic through.
func diagnose() *bpfpb.Alarm {
	chains, _ := new(nftables.Conn).ListChains()
	present := map[string]bool{}
	for _, chain := range chains {
		present[chain.Name], present[chain.Table.Name] = true, true
	}
	iptables := func(chain string) string {
		return "iptables -I " + chain + " -i colloid+ -j ACCEPT; iptables -I " + chain + " -o colloid+ -j ACCEPT " +
			"(and the same with ip6tables)"
	}
	var names, fixes []string
	for _, known := range []struct{ sign, name, fix string }{
		{"DOCKER-USER", "Docker", iptables("DOCKER-USER")},
		{"ufw-user-forward", "ufw", "ufw route allow in on colloid+; ufw route allow out on colloid+"},
		{"firewalld", "firewalld", "firewall-cmd --permanent --zone=trusted --add-interface=colloid0 --add-interface=" +
			clusternet.Device + "; firewall-cmd --reload"},
	} {
		if present[known.sign] {
			names, fixes = append(names, known.name), append(fixes, known.fix)
		}
	}
	if names == nil {
		names = []string{"iptables or nftables"}
		fixes = []string{iptables("FORWARD") + `, or accept iifname and oifname "colloid*" in the nftables forward chain`}
	}
	return &bpfpb.Alarm{
		Text: "another firewall on this host (" + strings.Join(names, ", ") + ") drops forwarded container traffic",
		Hint: "run: " + strings.Join(fixes, "; "),
	}
}
