package firewall

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"colloid.net/bpfd/tunnel"
	"colloid.net/internal/hostnet/firewalls"
	"colloid.net/internal/hostnet/nft"
	"colloid.net/ipc/api"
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
	subnet netip.Prefix
	probes []*probe
}

// probe watches one netfilter hook.
type probe struct {
	before, after   *nftables.Chain
	passed, dropped uint64
	lastDrop        time.Time
	alarm           *bpfpb.Alarm
}

// Check reads the counters and returns an alarm or nil. Call it every few seconds, and when any rules have changed.
func (m *Monitor) Check(c tunnel.Config) (alarm *bpfpb.Alarm) {
	conn, err := nftables.New(nftables.AsLasting())
	if err != nil {
		return nil // nothing was observed; the next check tries again
	}
	defer func() { _ = conn.CloseLasting() }() // no write is pending

	passDockerPolicy(conn, nftables.TableFamilyIPv4)
	passDockerPolicy(conn, nftables.TableFamilyIPv6)

	subnet := clusternet.Prefix(c.Subnet)
	intact := m.subnet == c.Range.Prefix6(subnet)
	for _, p := range m.probes {
		intact = p.check(conn) && intact
		alarm = cmp.Or(alarm, p.alarm)
	}

	if !intact {
		*m = Monitor{subnet: c.Range.Prefix6(subnet)}
		if err := m.install(subnet); err != nil { // the next check tries again
			return &bpfpb.Alarm{
				Code: string(api.AlarmNetworkDegraded), Text: fmt.Sprintf("cannot tell whether a firewall drops container traffic: %.300v", err),
				Hint: "Check that the kernel has nftables' counters.",
			}
		}
	}

	return alarm
}

func (m *Monitor) install(subnet netip.Prefix) error {
	b := nft.NewBatch()
	table := b.Table(nftables.TableFamilyINet, monitorTable)
	watch := func(name string, hook *nftables.ChainHook, matches ...nft.Expr) {
		p := &probe{
			before: b.Chain(table, name+"_entered", nftables.ChainTypeFilter, hook, beforeFirewalls+1),
			after:  b.Chain(table, name+"_passed", nftables.ChainTypeFilter, hook, afterFirewalls),
		}

		for _, match := range matches {
			b.Rule(p.before, nft.Opening, match, nft.Expr{&expr.Counter{}}, nft.Accept)
			b.Rule(p.after, nft.Opening, match, nft.Expr{&expr.Counter{}}, nft.Accept)
		}

		m.probes = append(m.probes, p)
	}

	watch("forward", nftables.ChainHookForward, toTunnel, nft.To(subnet), nft.To(m.subnet), nft.From(subnet), nft.From(m.subnet))
	watch("output", nftables.ChainHookOutput, nft.To(subnet))

	// A container whose DNS queries are dropped never gets as far as connecting.
	watch("dns", nftables.ChainHookInput, slices.Concat(nft.ToAddr(subnet.Addr().Next()), nft.UDP, nft.ToPort(53)))
	_, err := b.Commit(nil)
	return err
}

// check updates the alarm. It returns false if the counters are gone.
func (p *probe) check(conn *nftables.Conn) bool {
	entered, ok := count(conn, p.before)
	if p.alarm == nil && entered == p.passed+p.dropped {
		return ok // no connection is new
	}

	passed, complete := count(conn, p.after)
	if entered > passed+p.dropped {
		time.Sleep(10 * time.Millisecond) // a packet may be between the two chains
		passed, complete = count(conn, p.after)
	}

	switch since := time.Since(p.lastDrop); {
	case !ok || !complete:
		return false
	case entered > passed+p.dropped:
		p.dropped, p.lastDrop, p.alarm = entered-passed, time.Now(), diagnose()
		p.alarm.Critical = passed == p.passed // partial filtering may be intended
		p.passed = passed
	case since > quietTime, since > passingTime && passed > p.passed:
		p.alarm, p.passed = nil, passed
	}

	return true
}

func count(conn *nftables.Conn, chain *nftables.Chain) (packets uint64, ok bool) {
	rules, _ := conn.GetRules(chain.Table, chain)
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
	var names, fixes []string
	for _, f := range firewalls.Loaded() {
		names, fixes = append(names, f.Name), append(fixes, f.Allow)
	}

	// An exemption from hand-written forwarding rules would open the published ports that those rules guard.
	var hints []string
	switch {
	case firewalls.DockerUserCanDrop():
		names = append(names, "DOCKER-USER")
		hints = append(hints, "Before you exempt containers from the chain DOCKER-USER, follow "+firewalls.Guide+".")
	case len(names) == 0:
		names, fixes = []string{firewalls.Other.Name}, []string{firewalls.Other.Allow}
		hints = append(hints, "If forwarding rules protect a published port, first write input rules for that port.")
	}
	if len(fixes) > 0 {
		hints = append(hints, "To allow that traffic, run this on the host: "+strings.Join(fixes, "; "))
	}

	alarm := api.AlarmNetworkFirewall.Warning("another firewall on this host ("+strings.Join(names, ", ")+") drops container traffic",
		strings.Join(hints, " "))
	return &bpfpb.Alarm{Code: string(alarm.Code), Text: alarm.Text, Hint: alarm.Hint}
}
