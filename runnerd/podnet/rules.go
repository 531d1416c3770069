package podnet

import (
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"colloid.net/internal/hostnet/dnat"
	"colloid.net/internal/hostnet/nft"
	"colloid.net/internal/workload"
	"colloid.net/ipc/clusternet"
)

// tableName returns the name of the inet and bridge tables.
func tableName(bridge string) string {
	if bridge == DefaultBridge {
		return "colloid"
	}
	return "colloid-" + bridge
}

// Access lists exceptions to the default reach of containers.
type Access struct {
	Ports    []workload.Port // open on the host itself
	Services []workload.Port // likewise, but only at their Address if they have one, and not for internal containers
	Edge     []workload.Port // like Services, for the listeners of edged
	Metadata bool            // link-local and other cloud metadata addresses are allowed
	MeshPort uint16          // blocked in addition to the default mesh port
}

var (
	loopback = netip.MustParsePrefix("127.0.0.0/8")
	metadata = []netip.Prefix{
		netip.MustParsePrefix("169.254.0.0/16"),
		netip.MustParsePrefix("100.100.100.200/32"),     // Alibaba Cloud
		netip.MustParsePrefix("fd00:ec2::254/128"),      // AWS
		netip.MustParsePrefix("fd20:ce::254/128"),       // Google Cloud
		netip.MustParsePrefix("168.63.129.16/32"),       // Azure's host agent
		netip.MustParsePrefix("192.0.0.192/32"),         // Oracle Cloud Classic
		netip.MustParsePrefix("fd00:c1::a9fe:a9fe/128"), // Oracle Cloud
		netip.MustParsePrefix("fd00:a9fe:a9fe::1/128"),  // Akamai
		netip.MustParsePrefix("fd00:42::42/128"),        // Scaleway
		netip.MustParsePrefix("fd00:ec2::23/128"),       // AWS, pod identities
	}
	fromTunnel = nft.Input(clusternet.Device)
)

// ICMPv6 message types.
const (
	echoRequest            = 128
	routerAdvertisement    = 134
	neighbourSolicitation  = 135
	neighbourAdvertisement = 136
	redirect               = 137
)

// Chain priorities.
const (
	beforeServices = -115 // bpfd translates the packets that have been marked by then
	afterDNAT      = -90
)

// rules builds both tables.
type rules struct {
	*nft.Batch
	*pool
	Access
	sockets      map[string]*sockets
	hasIPv6      bool
	hasResolver  bool
	clusterPorts []workload.Port // those of the publication that this host holds
	inet         *nftables.Table
	from, to     nft.Expr // match packets from and to the bridge
}

// applyRules installs the rules for all leases and held ports, and then lets the ports accept clients.
func (n *Network) applyRules() error {
	bridge := n.pool.bridge
	r := &rules{Batch: nft.NewBatch(), pool: n.pool, Access: n.access, from: nft.Input(bridge), to: nft.Output(bridge)}
	r.sockets, r.hasIPv6 = n.sockets, n.ipv6
	r.hasResolver = len(n.resolver.sockets) > 0
	r.clusterPorts = slices.AppendSeq(n.heldClusterPorts(), maps.Keys(n.pool.publication.EdgeHolds))
	r.inet = r.Table(nftables.TableFamilyINet, tableName(bridge))
	r.sources(markOf(n.options.Directory))
	r.translation()
	r.forwarding()
	r.hostAccess()
	r.seal()
	n.watch.addRules(r)
	var err error

	n.installed, err = r.Commit(n.installed) // nil after a failure, so that Check tries again
	if nft.Missing(err) {
		return &Refusal{fmt.Sprintf("the kernel lacks nftables features that containers need (inet and bridge "+
			"families, nat, fib, reject, dup, conntrack zones): %v", err)}
	} else if err != nil {
		return fmt.Errorf("install nftables table %s: %w", tableName(bridge), err)
	}

	return n.listenOnPorts()
}

func removeRules(bridge string) error {
	return nft.RemoveTables(tableName(bridge), limitsTableName(bridge))
}

func (r *rules) subnets() []netip.Prefix { return []netip.Prefix{r.ipv4, r.ipv6} }

// sources builds the bridge table. A container may only send from its own addresses and only to the gateway, so traffic
// between containers is routed and passes the cluster network's isolation rules.
func (r *rules) sources(gateway net.HardwareAddr) {
	var ports, macs, pods4, pods6, targets []nftables.SetElement
	key := func(parts ...[]byte) nftables.SetElement { return nftables.SetElement{Key: nft.Concat(parts...)} }
	for name, l := range r.leases {
		port, ipv4 := nft.Name(portName(r.bridge, name)), addressOf(r.ipv4, l.number)
		mac := macOf(ipv4)
		ports, macs = append(ports, key(port)), append(macs, key(port, mac))
		pods4 = append(pods4, key(port, mac, ipv4.AsSlice()))
		for _, a := range []netip.Addr{addressOf(r.ipv6, l.number), linkLocal(mac)} {
			pods6, targets = append(pods6, key(port, mac, a.AsSlice())), append(targets, key(port, a.AsSlice()))
		}
	}

	table := r.Table(nftables.TableFamilyBridge, tableName(r.bridge))
	in := func(name string, elements []nftables.SetElement, types ...nftables.SetDatatype) nft.Expr {
		return nft.In(r.Set(table, name, elements, nil, slices.Insert(types, 0, nftables.TypeIFName)...))
	}
	etherType := func(kind uint16) nft.Expr {
		return slices.Concat(nft.Load(nft.Link, 1, 12, 2), nft.Equal(nft.Port(kind)...))
	}
	icmp := func(kind byte) nft.Expr {
		return slices.Concat(etherType(unix.ETH_P_IPV6), nft.ICMP(unix.IPPROTO_ICMPV6, kind))
	}
	port, mac := nft.Meta(expr.MetaKeyIIFNAME), nft.Load(nft.Link, 12, 6, 6)
	toGateway := slices.Concat(nft.Load(nft.Link, 1, 0, 6), nft.Equal(gateway...))
	own4 := in("sources4", pods4, nftables.TypeEtherAddr, nftables.TypeIPAddr)
	own6 := slices.Concat(port, mac, nft.Load(nft.Network, 14, 8, 16),
		in("sources6", pods6, nftables.TypeEtherAddr, nftables.TypeIP6Addr))

	c := r.Chain(table, "sources", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, -300)
	r.Rule(c, port, nft.Not(in("ports", ports)), nft.Accept) // not from a container
	r.Rule(c, port, mac, nft.Not(in("hardware", macs, nftables.TypeEtherAddr)), nft.Drop)
	r.Rule(c, toGateway, etherType(unix.ETH_P_IP), port, mac, nft.Load(nft.Network, 14, 12, 4), own4, nft.Accept)
	r.Rule(c, etherType(unix.ETH_P_ARP), port, nft.Load(nft.Network, 12, 8, 6), nft.Load(nft.Network, 14, 14, 4), own4,
		nft.Accept)
	r.Rule(c, icmp(routerAdvertisement), nft.Drop)
	r.Rule(c, icmp(redirect), nft.Drop)
	r.Rule(c, icmp(neighbourAdvertisement), port, nft.Load(nft.Transport, 2, 8, 16),
		nft.Not(in("neighbours6", targets, nftables.TypeIP6Addr)), nft.Drop)
	r.Rule(c, icmp(neighbourSolicitation), own6, nft.Accept)
	r.Rule(c, toGateway, etherType(unix.ETH_P_IPV6), own6, nft.Accept)
	r.Rule(c, nft.Drop)
}

// translation forwards published ports to containers and masquerades traffic that leaves the cluster.
func (r *rules) translation() {
	cluster := r.Chain(r.inet, "from_cluster", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, beforeServices)
	host := r.Chain(r.inet, "from_host", nftables.ChainTypeNAT, nftables.ChainHookOutput, beforeServices)
	outwards := r.Chain(r.inet, "outwards", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, 100)
	masquerade := nft.Expr{&expr.Masq{}}
	r.Rule(cluster, nft.Not(r.from), nft.Not(fromTunnel), nft.Accept) // other clients pass the gate
	r.Rule(cluster, nft.To(loopback), nft.Accept)                     // a port that is published there is for the host alone
	r.Rule(host, nft.ToAddr(netip.IPv6Loopback()), nft.Accept)        // cannot be routed to another interface
	r.Rule(outwards, r.to, nft.IPv4, nft.HasPriority(clusternet.OutsiderPriority), nft.SNAT(clusternet.Outsider4))

	for _, subnet := range r.subnets() {
		r.Rule(outwards, nft.Not(r.to), nft.Not(nft.Output(clusternet.Device)), nft.From(subnet), masquerade)
		// Masquerade hairpin connections, or the container would reply to itself and bypass the host's NAT.
		r.Rule(outwards, r.to, nft.From(subnet), nft.Translated, masquerade)
	}

	r.Rule(outwards, r.to, nft.From(loopback), masquerade)
	r.publish(cluster, host)
}

// publish translates the ports of containers in the given NAT chains, and marks the cluster's ports for bpfd.
func (r *rules) publish(chains ...*nftables.Chain) {
	var gate *nftables.Chain
	for _, subnet := range r.subnets() {
		cluster := r.clusterFrontends(workload.FamilyOf(subnet.Addr()))
		b := dnat.Builder{Batch: r.Batch, Table: r.inet, IPv6: subnet.Addr().Is6()}
		own := r.containerPorts(subnet)
		for _, match := range b.Match("published", slices.AppendSeq(slices.Clone(cluster), maps.Keys(own))) {
			if gate == nil {
				gate = r.gate()
			}
			r.Rule(gate, match, nft.ToHost, admit)
		}

		statements := b.Balance("containers", own)
		for _, match := range b.Match("cluster", cluster) {
			statements = append(statements, slices.Concat(match, nft.Mark(clusternet.PublishedMark), nft.Accept))
		}

		for _, statement := range statements {
			for _, c := range chains {
				r.Rule(c, nft.ToHost, statement)
			}
		}
	}

	if len(r.clusterPorts) > 0 {
		r.refuseUnserved("unserved_from_cluster", nftables.ChainHookPrerouting)
		r.refuseUnserved("unserved_from_host", nftables.ChainHookOutput)
	}
}

// clusterFrontends returns the cluster's ports that the kernel translates in one IP version.
func (r *rules) clusterFrontends(family workload.Families) (frontends []dnat.Frontend) {
	for _, port := range r.clusterPorts {
		address := clusternet.TranslatedAt(port.Address)
		if !port.Families.Includes(family) {
			address = relayedTo(port)
		}

		// A port without IPv6 has no clients there, but one without IPv4 still gets the relayed clients of ::1.
		if port.Families != workload.IPv4 || family == workload.IPv4 {
			frontends = append(frontends, dnat.Frontend{Address: address, Port: port.Host, UDP: port.Protocol == workload.UDP})
		}
	}
	return frontends
}

// containerPorts returns the ports that containers hold themselves, with their addresses in subnet.
func (r *rules) containerPorts(subnet netip.Prefix) dnat.Table {
	table := dnat.Table{}
	for owner, s := range r.sockets {
		l, isLeased := r.leases[owner]
		if !isLeased {
			continue
		}
		for port := range s.published {
			if !port.Families.Includes(workload.FamilyOf(subnet.Addr())) {
				continue
			}

			frontend := dnat.Frontend{Address: port.Address, Port: port.Host, UDP: port.Protocol == workload.UDP}
			table[frontend] = []netip.AddrPort{netip.AddrPortFrom(addressOf(subnet, l.number), port.Container)}
		}
	}

	return table
}

// refuseUnserved refuses the marked connections for which bpfd had no backend, and removes the mark from the others.
func (r *rules) refuseUnserved(name string, hook *nftables.ChainHook) {
	c := r.Chain(r.inet, name, nftables.ChainTypeFilter, hook, afterDNAT)
	r.Rule(c, nft.Not(nft.HasMark(clusternet.PublishedMark)), nft.Accept)
	r.Rule(c, nft.Mark(0), nft.Translated, nft.Accept)
	r.Rule(c, nft.Reset)
	r.Rule(c, nft.Reject)
}

// forwarding admits to containers only published ports and the cluster network, whose isolation bpfd enforces.
func (r *rules) forwarding() {
	// Containers have an IPv6 route even if the host has no uplink. The kernel's own ICMP error arrives while connect(2) still
	// has the socket locked, and so ends the attempt only at the next SYN, a second later.
	unroutable := r.Chain(r.inet, "unroutable", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, afterDNAT)
	r.Rule(unroutable, r.from, nft.From(r.ipv6), nft.Not(nft.Established), nft.Unroutable, nft.Reset)

	// The chain precedes other firewalls, so that bpfd can tell their drops from these.
	c := r.Chain(r.inet, "forward", nftables.ChainTypeFilter, nftables.ChainHookForward, -10)
	r.Rule(c, nft.Established, nft.Accept)
	for _, subnet := range r.subnets() {
		r.Rule(c, r.from, nft.Not(nft.From(subnet)), nft.Drop)
	}

	r.Rule(c, r.from, r.to, nft.Accept)
	r.Rule(c, r.from, nft.Output(clusternet.Device), nft.Accept)
	r.confineInternal(c)

	// After masquerading, a container's join request would look like one from a LAN neighbour.
	r.Rule(c, r.from, nft.UDP, nft.ToPort(clusternet.MeshPort), nft.Drop)
	r.Rule(c, r.from, nft.UDP, nft.ToPort(r.MeshPort), nft.Drop)
	r.confineToOtherHosts(c)
	if !r.Metadata {
		r.Rule(c, r.from, nft.UDP, nft.ToPort(dnsPort), nft.Accept) // some clouds serve DNS at the same address
		r.Rule(c, r.from, nft.TCP, nft.ToPort(dnsPort), nft.Accept)
		for _, prefix := range metadata {
			r.Rule(c, r.from, nft.To(prefix), nft.Reset)
			r.Rule(c, r.from, nft.To(prefix), nft.Reject)
		}
	}

	r.Rule(c, r.to, nft.Not(fromTunnel), nft.Not(nft.Translated), nft.Drop)
}

// confineToOtherHosts decides on the connections that bpfd has marked. Other hosts would take them for this host's, so
// they get only what a container gets here: ping, and the ports that host policy allows.
func (r *rules) confineToOtherHosts(c *nftables.Chain) {
	allowed := []nft.Expr{nft.ICMP(unix.IPPROTO_ICMP, 8), nft.ICMP(unix.IPPROTO_ICMPV6, echoRequest)}
	for _, port := range r.Services {
		allowed = append(allowed, toPort(port))
	}

	isMarked := nft.HasMark(clusternet.OtherHostMark)
	for _, match := range allowed {
		r.Rule(c, isMarked, match, nft.Mark(0), nft.Accept)
	}
	r.Rule(c, isMarked, nft.Reset)
	r.Rule(c, isMarked, nft.Reject)
}

// toPort matches the packets to a port of a host, and only those to its address if it has one.
func toPort(port workload.Port) nft.Expr {
	match := slices.Concat(nft.TCP, nft.ToPort(port.Host))
	if port.Protocol == workload.UDP {
		match = slices.Concat(nft.UDP, nft.ToPort(port.Host))
	}
	if port.Address.IsValid() {
		match = slices.Concat(match, nft.ToAddr(port.Address))
	}
	return match
}

// confineInternal refuses the connections of internal containers. It follows the rules that accept cluster traffic.
func (r *rules) confineInternal(c *nftables.Chain) {
	for _, name := range r.names() {
		if !r.leases[name].internal {
			continue
		}

		for _, subnet := range r.subnets() {
			address := addressOf(subnet, r.leases[name].number)
			from := nft.From(netip.PrefixFrom(address, address.BitLen()))
			r.Rule(c, r.from, from, nft.Reset)
			r.Rule(c, r.from, from, nft.Reject)
		}
	}
}

// hostAccess limits containers' access to the host to DNS, ping and the ports in Access.
func (r *rules) hostAccess() {
	early := r.Chain(r.inet, "early", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, -300)
	input := r.Chain(r.inet, "input", nftables.ChainTypeFilter, nftables.ChainHookInput, 0)
	replies := r.Chain(r.inet, "early_replies", nftables.ChainTypeFilter, nftables.ChainHookOutput, -300)
	r.Rule(early, r.from, nft.To(loopback), nft.Drop) // route_localnet is for the host only
	r.Rule(input, nft.Not(r.from), nft.Accept)
	r.Rule(input, nft.Established, nft.Accept)

	// Without the sockets, a query would reach another program of the host.
	onQuery := nft.Accept
	if !r.hasResolver {
		onQuery = nft.Reject
	}
	r.leadToResolver(early, replies)

	for _, subnet := range r.subnets() {
		toGateway := nft.ToAddr(addressOf(subnet, 1))
		r.Rule(early, nft.Not(r.from), nft.Not(nft.Input("lo")), nft.Not(fromTunnel), toGateway, nft.Drop)
		r.Rule(input, toGateway, nft.UDP, nft.ToPort(dnsPort), onQuery)
		r.Rule(input, toGateway, nft.TCP, nft.ToPort(dnsPort), onQuery)
	}

	var open []nftables.SetElement
	for _, port := range r.Ports {
		open = append(open, nftables.SetElement{Key: nft.ServiceKey(port.Host, port.Protocol == workload.UDP)})
	}

	r.Rule(input, nft.Service, nft.In(r.Set(r.inet, "open", open, nil, nftables.TypeInetProto, nftables.TypeInetService)),
		nft.Accept)
	r.Rule(input, nft.ICMP(unix.IPPROTO_ICMP, 8), nft.Accept) // echo request
	for _, kind := range []byte{echoRequest, neighbourSolicitation, neighbourAdvertisement} {
		r.Rule(input, nft.ICMP(unix.IPPROTO_ICMPV6, kind), nft.Accept)
	}

	r.confineInternal(input)
	for _, port := range slices.Concat(r.Services, r.Edge) {
		r.Rule(input, toPort(port), nft.Accept)
	}

	r.Rule(input, nft.Reject)
}
