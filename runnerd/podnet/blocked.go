package podnet

import (
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"colloid.net/internal/hostnet/firewalls"
	"colloid.net/internal/hostnet/nft"
	"colloid.net/internal/workload"
)

// blockedReported is how long after its publication a port is reported if the host's firewall lets nobody reach it. A
// port that is still closed after that is probably meant to be.
const blockedReported = time.Hour

// portWatch finds the published ports, and those of the edge, that the host's firewall keeps closed.
type portWatch struct {
	since map[string]time.Time // by nft.ServiceKey
	// tried holds the ports that clients have connected to recently, and passed those that the firewall has ever accepted.
	tried, passed *nftables.Set
}

// addRules adds the chains that note connections from outside, before and after the firewalls.
func (w *portWatch) addRules(r *rules) {
	ports := slices.Concat(r.Edge, r.clusterPorts)
	for _, l := range r.leases {
		ports = append(ports, r.ownPorts(l.ports)...)
	}

	since := map[string]time.Time{}
	var keys []nftables.SetElement
	for _, port := range ports {
		if port.Address.IsLoopback() {
			continue
		}
		key := nft.ServiceKey(port.Host, port.Protocol == workload.UDP)
		keys = append(keys, nftables.SetElement{Key: key})
		since[string(key)] = w.since[string(key)]
		if since[string(key)].IsZero() {
			since[string(key)] = time.Now()
		}
	}

	w.since = since
	watched := r.Set(r.inet, "watched", keys, nil, nftables.TypeInetProto, nftables.TypeInetService)
	note := func(name string, priority nftables.ChainPriority, timeout time.Duration) *nftables.Set {
		set := r.Set(r.inet, name, nil, nil, nftables.TypeInetProto, nftables.TypeInetService)
		set.Dynamic, set.HasTimeout, set.Timeout = true, timeout != 0, timeout
		r.Rule(r.Chain(r.inet, name, nftables.ChainTypeFilter, nftables.ChainHookInput, priority),
			nft.New, nft.Not(nft.Input("lo")), nft.Not(r.from), nft.Not(fromTunnel), nft.Service, nft.In(watched),
			nft.Expr{&expr.Dynset{SrcRegKey: 1, SetName: name, Operation: unix.NFT_DYNSET_OP_ADD}})
		return set
	}

	w.tried, w.passed = note("tried", -9, 5*time.Second), note("passed", afterFirewalls-1, 0)
}

// blocked returns the ports, such as 80/tcp, whose clients the firewall has all dropped.
func (w *portWatch) blocked() (ports []string) {
	var conn nftables.Conn
	tried, _ := conn.GetSetElements(w.tried)
	if len(tried) == 0 {
		return nil
	}

	passed, err := conn.GetSetElements(w.passed)
	for _, e := range tried {
		hasPassed := slices.ContainsFunc(passed, func(other nftables.SetElement) bool { return slices.Equal(other.Key, e.Key) })
		if err != nil || hasPassed || time.Since(w.since[string(e.Key)]) > blockedReported {
			continue
		}

		protocol := "tcp"
		if e.Key[0] == unix.IPPROTO_UDP {
			protocol = "udp"
		}

		ports = append(ports, fmt.Sprintf("%d/%s", binary.BigEndian.Uint16(e.Key[4:]), protocol))
	}

	return ports
}

func (n *Network) reportBlockedPorts() {
	for _, port := range n.watch.blocked() {
		hint := "If the port is meant to be public, open it in the firewall"
		if command := firewalls.OpenPort(firewalls.Loaded(), port); command != "" {
			hint += " with `" + command + "`"
		}
		n.options.Notices.Post("the host's firewall dropped the first clients of port "+port, hint+". Otherwise ignore this alarm.")
	}
}
