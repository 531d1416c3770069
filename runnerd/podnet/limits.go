package podnet

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"colloid.net/internal/hostnet/nft"
	"colloid.net/internal/hostnet/sysctl"
)

// queriesPerSecond limits the DNS datagrams of one container, so that it cannot fill the resolver's socket buffer.
const queriesPerSecond = 50000

// listLength bounds the cost of a new connection: the kernel walks the list of connections that it counts against. A
// container's share is therefore split among several lists, and a hash selects one.
const listLength = 512

// limits is the state of the table that keeps one container from using up the host's shared resources.
type limits struct {
	size      int // of the conntrack table
	installed nft.Installed
	// These sets hold the containers that have hit a limit in the last few seconds.
	overConnections, overTotal, overQueries *nftables.Set
}

func limitsTableName(bridge string) string { return tableName(bridge) + "-limits" }

// conntrackSize returns the size of the conntrack table, or 0 if it is unknown.
func conntrackSize() int {
	size, _ := strconv.Atoi(sysctl.Get("netfilter/nf_conntrack_max"))
	return size
}

// One container may use half of the conntrack table. All of them together leave a quarter to the host.
func (l *limits) share() int { return l.size / 2 }
func (l *limits) total() int { return l.size * 3 / 4 }

// checkLimits installs or repairs the limits, and reports the containers that have hit one.
func (n *Network) checkLimits() {
	l := &n.limits
	if lost, _ := l.installed.Lost(); lost || l.installed == nil || l.size != n.conntrackSize() {
		*l = limits{size: n.conntrackSize()}
		var err error
		l.installed, err = l.rules(n.pool).Commit(nil)
		if err != nil {
			n.options.Notices.Post("containers' connections and DNS queries are not limited: "+err.Error(),
				"Load the kernel modules nft_connlimit, nft_hash and nft_limit on that host.")
			return
		}
	}

	const hint = "Further connections are refused. " +
		"Unless a workload leaks connections, raise net.netfilter.nf_conntrack_max on that host."
	for _, container := range addressesIn(l.overConnections) {
		n.postLimit(container, fmt.Sprintf("%d tracked connections", l.share()), hint)
	}

	if len(addressesIn(l.overTotal)) > 0 {
		n.options.Notices.Post(fmt.Sprintf("this host's containers reached their limit of %d tracked connections", l.total()), hint)
	}

	for _, container := range addressesIn(l.overQueries) {
		n.postLimit(container, fmt.Sprintf("%d DNS queries per second", queriesPerSecond),
			"Further queries are dropped. Check that the workload does not send queries in a loop.")
	}
}

func addressesIn(set *nftables.Set) (list []netip.Addr) {
	elements, _ := new(nftables.Conn).GetSetElements(set) // the next check repairs a missing set
	for _, e := range elements {
		address, _ := netip.AddrFromSlice(e.Key)
		list = append(list, address)
	}
	return list
}

func (n *Network) postLimit(container netip.Addr, limit, hint string) {
	n.options.Notices.Post("a container of "+n.options.WorkloadAt(container)+" reached its limit of "+limit, hint)
}

func (l *limits) rules(p *pool) *nft.Batch {
	b := nft.NewBatch()
	table := b.Table(nftables.TableFamilyINet, limitsTableName(p.bridge))

	// A container's MAC address ends with its IPv4 address, and so identifies it in both families.
	container := nft.Load(nft.Link, 1, 8, 4)
	dynamicSet := func(name string, timeout time.Duration, key ...nftables.SetDatatype) *nftables.Set {
		set := b.Set(table, name, nil, nil, key...)
		set.Dynamic, set.HasTimeout, set.Timeout, set.Size = true, timeout != 0, timeout, 1<<18
		return set
	}

	update := func(set *nftables.Set, operation uint32, state ...expr.Any) nft.Expr {
		return nft.Expr{&expr.Dynset{SrcRegKey: 1, SetName: set.Name, Operation: operation, Exprs: state}}
	}
	const remembered = 5 * time.Second
	l.overConnections = dynamicSet("over_connections", remembered, nftables.TypeIPAddr)
	l.overTotal = dynamicSet("over_total", remembered, nftables.TypeIPAddr)
	l.overQueries = dynamicSet("over_queries", remembered, nftables.TypeIPAddr)

	// Both chains precede the other rules for containers.
	const priority = -20
	input := b.Chain(table, "input", nftables.ChainTypeFilter, nftables.ChainHookInput, priority)
	forward := b.Chain(table, "forward", nftables.ChainTypeFilter, nftables.ChainHookForward, priority)
	rate := &expr.Limit{Type: expr.LimitTypePkts, Rate: queriesPerSecond, Unit: expr.LimitTimeSecond, Burst: 2000, Over: true}
	b.Rule(input, nft.Input(p.bridge), nft.UDP, nft.ToPort(dnsPort), container,
		update(dynamicSet("queries", remembered, nftables.TypeIPAddr), unix.NFT_DYNSET_OP_UPDATE, rate),
		update(l.overQueries, unix.NFT_DYNSET_OP_UPDATE), nft.Drop)
	if l.size == 0 {
		return b
	}

	// limit counts new connections by the address that owner loads, and refuses those beyond count.
	limit := func(name string, owner nft.Expr, count int, over *nftables.Set) {
		lists := min(max(count/listLength, 1), 1024)
		isOver := slices.Concat(owner,
			nft.Expr{&expr.Hash{Type: expr.HashTypeSym, DestRegister: nft.AfterAddress(false), Modulus: uint32(lists)}},
			update(dynamicSet(name, 0, nftables.TypeIPAddr, nftables.TypeMark), unix.NFT_DYNSET_OP_ADD,
				&expr.Connlimit{Count: uint32(count / lists), Flags: expr.NFT_CONNLIMIT_F_INV}))

		for _, chain := range []*nftables.Chain{input, forward} {
			refuse := b.Branch(chain, "refuse_"+name+"_"+chain.Name, nft.Input(p.bridge), nft.New, isOver)
			b.Rule(refuse, container, update(over, unix.NFT_DYNSET_OP_UPDATE))
			b.Rule(refuse, nft.Reset)
			b.Rule(refuse, nft.Reject)
		}
	}

	limit("connections", container, l.share(), l.overConnections)
	limit("total", nft.Value(0, 0, 0, 0), l.total(), l.overTotal)
	return b
}
