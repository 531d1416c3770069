package bpfd

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"google.golang.org/protobuf/proto"

	"colloid.net/bpfd/balancer"
	"colloid.net/bpfd/firewall"
	"colloid.net/bpfd/policy"
	"colloid.net/bpfd/tunnel"
	"colloid.net/internal/audit"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/helper"
	"colloid.net/internal/hostnet"
	"colloid.net/internal/hostnet/dnat"
	"colloid.net/internal/hostnet/nft"
	"colloid.net/internal/hostnet/sysctl"
	"colloid.net/internal/notice"
	"colloid.net/internal/policyfile"
	"colloid.net/internal/safepath"
	"colloid.net/ipc/api"
	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
)

const (
	savedFile = "network"
	// repairInterval is how often the host's routes are read and the tunnel's routes are repaired.
	repairInterval = 5 * time.Second
	routesMax      = 256 // routes or addresses reported to meshd
	refusalsMax    = 8   // refusals reported to meshd
	// actionsPerRecord keeps the audit log's rate limit from stalling a cell that joins a large cluster.
	actionsPerRecord = 8
)

// network keeps the kernel in line with the admitted part of meshd's configuration.
type network struct {
	process  *helper.Process
	policy   *policyfile.File[policy.Policy]
	tunnel   *tunnel.Tunnel
	monitor  firewall.Monitor
	balancer balancer.Balancer
	host     hostnet.Keeper
	changes  hostnet.Changes
	notices  notice.Board

	desired  *bpfpb.Network // untrusted
	source   audit.Source   // sender of desired
	admitted tunnel.Config  // its Network is nil if nothing is admitted
	enforced tunnel.Config  // configuration of the installed rules
	rules    nft.Installed
	underlay tunnel.Underlay
	scanned  time.Time
	traffic  map[uint32]peerTraffic

	// unaudited has the allowed actions that wait for their audit entries, each with a channel that closes after the write.
	unaudited map[string]<-chan struct{}
	resume    func() // called on the loop after such a write

	refusals    []refusal
	refusedVIPs map[netip.Addr]string
	vipFailure  error
	failure     error
	unforgotten dnat.Translations
	blocked     *bpfpb.Alarm

	isPartlyRemoved bool // remove has failed
}

// restore applies the saved configuration, so that runnerd finds the same subnet after a reboot and a dead worker is
// replaced even without meshd.
func (n *network) restore() {
	saved := new(bpfpb.Network)
	raw, _ := os.ReadFile(filepath.Join(n.process.Directory, savedFile))
	if len(raw) > 0 && proto.Unmarshal(raw, saved) == nil {
		if running, _ := n.tunnel.Find(); !running {
			for _, s := range saved.Services {
				s.Instances, s.Backends, s.HostPorts = nil, nil, nil // stale after a reboot
				s.Fallbacks, s.PeerPorts = nil, nil
			}
		}
		n.desired, n.admitted.Network = saved, saved
	}

	n.scan()
	n.reconcile()
}

func (n *network) scan() {
	underlay, err := tunnel.ScanUnderlay(n.policy.Policy().Range)
	switch {
	case err == nil:
		n.underlay, n.scanned = underlay, time.Now()
	case !errors.Is(err, netlink.ErrDumpInterrupted): // by a change, after which the next scan succeeds
		n.notices.Post("cannot read the host's routes, so containers may get addresses that are in use: "+err.Error(),
			"Colloid keeps trying. If this alarm stays, restart colloid-bpfd.")
	}
}

// reconcile admits the desired configuration and applies it.
func (n *network) reconcile() {
	p := n.policy.Policy()
	if address, err := netip.ParseAddr(n.desired.GetAddress()); err == nil && n.underlay.MTU[address] == 0 {
		n.scan()
	}

	a := admission{
		Policy: p, frozen: n.policy.Err() != nil, previous: n.admitted.Network, underlay: n.underlay,
		ownKey: n.tunnel.PublicKey(), ownsPort: func(port uint32) bool { return ownsUDPPort(n.process.MeshdUID(), port) },
	}

	partial := a
	next := tunnel.Config{Network: a.admit(n.desired), Range: p.Range, IPv6: sysctl.HasIPv6()}
	next.Neighbours = filter(n.underlay.Routes, p.Range.Services().Overlaps)
	next.HostAddresses = filter(slices.SortedFunc(maps.Keys(n.underlay.MTU), netip.Addr.Compare), p.Range.Services().Contains)

	// New peers and addresses wait for their audit entries. The rest must not, or workloads would call instances that are gone.
	partial.audited = n.audit(a.added)
	if len(n.unaudited) > 0 {
		next.Network = partial.admit(n.desired)
	}

	if fmt.Sprint(a.refusals) != fmt.Sprint(n.refusals) {
		for _, r := range a.refusals {
			n.process.Audit.Denied(n.source, r.action, r.reason)
		}
	}

	if !proto.Equal(next.Network, n.admitted.Network) {
		n.save(next.Network)
	}

	n.admitted, n.refusals = next, a.refusals
	err := n.apply()
	n.applyVIPs(a.refusedVIPs)
	if err != nil && fmt.Sprint(err) != fmt.Sprint(n.failure) {
		slog.Error("cannot configure the cluster network", "error", err)
	}

	n.failure = err
}

func (n *network) save(config *bpfpb.Network) {
	path := filepath.Join(n.process.Directory, savedFile)
	raw, err := proto.Marshal(config)
	n.process.Writer.Put(path, func() error {
		if err != nil {
			return err
		}
		return safepath.WriteFileUnsynced(path, raw, 0o600)
	})
}

// auditWait is how long the disk may hang before new peers and addresses stop waiting for their audit entries. The host's
// healthy workloads could otherwise not reach a service that has moved to a new peer.
const auditWait = time.Second

// audit records the actions that have no audit entry yet. It returns those that may take effect, and keeps the others in unaudited.
func (n *network) audit(actions []string) (audited map[string]bool) {
	unrecorded := filter(actions, func(action string) bool { return n.unaudited[action] == nil })
	for chunk := range slices.Chunk(unrecorded, actionsPerRecord) {
		n.process.Audit.Record(n.source, strings.Join(chunk, ", "), "allowed")
	}

	flushed := n.process.Writer.Flushed()
	if len(unrecorded) > 0 {
		go func() {
			<-flushed
			n.process.Do(n.resume)
		}()
	}

	isDiskHung := n.process.Writer.Stalled(auditWait) != nil
	audited = map[string]bool{}
	unaudited := map[string]<-chan struct{}{}
	for _, action := range actions {
		if written := cmp.Or(n.unaudited[action], flushed); isDiskHung || isClosed(written) {
			audited[action] = true
		} else {
			unaudited[action] = written
		}
	}

	n.unaudited = unaudited
	return audited
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func (n *network) apply() error {
	c, old := n.admitted, n.enforced
	if c.Network == nil {
		return n.remove()
	}
	if _, err := n.tunnel.Find(); err != nil {
		return err
	}

	// Rules come first, so that no packet passes the tunnel without them.
	isSameHost := slices.Equal(c.Neighbours, old.Neighbours) && slices.Equal(c.HostAddresses, old.HostAddresses)
	changed := c.Range != old.Range || !isSameHost || !proto.Equal(c.Network, old.Network)
	if n.rules == nil || changed {
		var err error
		n.rules, err = firewall.Apply(c, n.rules)
		if err != nil {
			return err
		}
		n.enforced = c
	}

	err := n.tunnel.Apply(c)
	_, peersErr := n.tunnel.SyncPeers(c)
	return errors.Join(err, peersErr, n.forgetInstances(firewall.RemovedInstances(old, c)), n.ensureHost())
}

// forgetInstances deletes the connections to removed instances, and those that an earlier call failed to delete.
func (n *network) forgetInstances(gone dnat.Translations) error {
	maps.Copy(gone, n.unforgotten)
	err := dnat.Forget(gone)
	n.unforgotten = nil
	if err != nil {
		n.unforgotten = gone
	}
	return err
}

// ensureHost maintains the host-wide settings. VIPs need forwarding, and so does relaying, which uses IPv6.
func (n *network) ensureHost() error {
	c := n.admitted
	needed := hostnet.Forwarding{IPv6: c.Relay && c.IPv6}
	for _, v := range c.Vips {
		if netip.MustParseAddr(v.Address).Is6() {
			needed.IPv6 = true
		} else {
			needed.IPv4 = true
		}
	}

	return n.host.Ensure(needed, &n.notices)
}

func (n *network) remove() error {
	found, err := n.tunnel.Find()
	installed := found || n.rules != nil || n.isPartlyRemoved
	if err != nil || !installed {
		return nil // this cell has no interface or rules to remove
	}

	n.rules, n.blocked = nil, nil
	err = errors.Join(n.balancer.Remove(), n.tunnel.Remove(), firewall.Remove(), n.host.Release())
	n.isPartlyRemoved = err != nil
	return err
}

// tick repairs the configuration and returns the peers to report to meshd.
func (n *network) tick(policyChanged bool) []*bpfpb.PeerTraffic {
	repairDue := n.failure != nil || time.Since(n.scanned) >= repairInterval
	hasWork := policyChanged || len(n.unaudited) > 0
	hasChanged := n.changes.Occurred()
	isSettled := !hasChanged && !hasWork && n.blocked == nil
	if isSettled && !repairDue {
		return n.pollPeers()
	}

	lost, _ := n.rules.Lost()
	if lost {
		n.notices.Post("another program deleted the firewall rules of the cluster network, and Colloid has restored them",
			`If /etc/nftables.conf has "flush ruleset", change that file to flush only its own tables.`)
		n.rules = nil
	}

	if hasWork || lost || repairDue {
		n.scan()
		n.reconcile()
	}
	if n.rules == nil {
		return nil
	}

	n.blocked = n.monitor.Check(n.admitted)
	if err := n.ensureHost(); err != nil {
		n.failure = err
	}
	return n.pollPeers()
}

// pollPeers maintains the tunnels, and returns the peers to report to meshd.
func (n *network) pollPeers() []*bpfpb.PeerTraffic {
	if n.rules == nil || len(n.admitted.GetPeers())+len(n.traffic) == 0 {
		return nil
	}

	n.probeDeadCells()
	counters, err := n.tunnel.SyncPeers(n.admitted)
	if err != nil {
		n.failure = err
		return nil
	}

	var reports []*bpfpb.PeerTraffic
	traffic := map[uint32]peerTraffic{}
	for subnet, now := range counters {
		before, known := n.traffic[subnet]
		next, active := before.next(now)
		traffic[subnet] = next
		changed := next.unanswered != before.unanswered || !now.Handshake.Equal(before.Handshake)
		if !known || active || changed {
			age := int64(-1)
			if !now.Handshake.IsZero() {
				age = int64(max(time.Since(now.Handshake), 0) / time.Second)
			}
			reports = append(reports,
				&bpfpb.PeerTraffic{Subnet: subnet, HandshakeAge: age, Active: active, Unanswered: next.unanswered})
		}
	}

	n.traffic = traffic
	return reports
}

// probeDeadCells sends a packet through the tunnel to each dead cell that still has instances. meshd removes those only
// after traffic has gone unanswered, and a server that waits for a dead client sends none.
func (n *network) probeDeadCells() {
	const discardPort = 9 // a live host rejects it
	for _, p := range n.admitted.GetPeers() {
		isThere := func(instance uint32) bool { return clusternet.SubnetOf(instance) == p.Subnet }
		runsThere := func(s *bpfpb.Service) bool { return slices.ContainsFunc(s.Instances, isThere) }
		if !p.Dead || !slices.ContainsFunc(n.admitted.Services, runsThere) {
			continue
		}

		// A probe that cannot be sent is repeated with the next poll.
		gateway := clusternet.Addr(clusternet.Gateway(p.Subnet))
		conn, err := net.DialUDP("udp", nil, &net.UDPAddr{IP: gateway.AsSlice(), Port: discardPort})
		if err == nil {
			_, _ = conn.Write([]byte{0})
			conn.Close()
		}
	}
}

type peerTraffic struct {
	tunnel.Counters
	unanswered uint32
}

// next takes a new sample and reports whether workloads sent packets since the last one.
func (t peerTraffic) next(now tunnel.Counters) (next peerTraffic, active bool) {
	const keepalive, initiation, response = 32, 148, 92 // sizes of WireGuard's own messages
	switch now.Sent - t.Sent {
	case 0, keepalive, initiation, response, initiation + keepalive, response + keepalive:
	default:
		active = true
		t.unanswered++
	}

	if now.Received != t.Received {
		t.unanswered = 0
	}

	return peerTraffic{now, t.unanswered}, active
}

func (n *network) describe() *bpfpb.Host {
	p := n.policy.Policy()
	address, _ := netip.ParseAddr(n.admitted.GetAddress())
	host := &bpfpb.Host{
		Tunnel: p.Tunnel, Driver: n.tunnel.Driver(), PublicKey: n.tunnel.PublicKey(), Subnet: n.admitted.GetSubnet(),
		RangeIpv4: p.Range.IPv4.String(), RangeIpv6: p.Range.IPv6.String(), Ipv6: n.admitted.IPv6,
		Mtu: uint32(cmp.Or(p.MTU, n.underlay.MTU[address], 1500)),
	}

	for _, route := range n.underlay.Routes[:min(len(n.underlay.Routes), routesMax)] {
		host.Routes = append(host.Routes, route.String())
	}

	var addresses []netip.Addr
	for name, stable := range n.underlay.Stable {
		if !clusternet.IsContainerBridge(name) {
			addresses = append(addresses, stable...)
		}
	}

	slices.SortFunc(addresses, netip.Addr.Compare)
	for _, own := range addresses[:min(len(addresses), routesMax)] {
		host.Addresses = append(host.Addresses, own.String())
	}

	if errors.Is(n.failure, tunnel.ErrTaken) {
		host.Alarms = append(host.Alarms, alarm(api.AlarmNetworkFailing, api.Warning, n.failure,
			"If the other Colloid installation no longer runs, run this on the host: ip link delete "+clusternet.Device))
	} else if n.failure != nil {
		host.Alarms = append(host.Alarms, alarm(api.AlarmNetworkFailing, api.Critical, n.failure,
			"Check that the kernel has nftables, and either WireGuard or TUN. "+
				"To do without the cluster "+
				"network, run `"+cmdline.Format("colloid cluster policy add bpfd %s --replace", "tunnel "+clusternet.None)+"`."))
	}

	// Unlike a refusal, this shows before the first service is deployed.
	for _, route := range n.admitted.Neighbours {
		if block := p.Range.Services(); route.Bits() <= block.Bits() && p.Tunnel != clusternet.None {
			host.Alarms = append(host.Alarms, alarm(api.AlarmNetworkNoAddress, api.Warning,
				fmt.Errorf("this host's network %s covers all of %s, so a new service can get no address", route, block),
				"Choose another range with `colloid cluster policy add bpfd 'range PREFIX' --replace`."))
		}
	}

	for _, r := range n.refusals {
		host.Alarms = append(host.Alarms, alarm(api.AlarmNetworkMismatch, api.Critical, fmt.Errorf("refused %s: %s", r.action, r.reason),
			"Give all hosts the same range in bpfd.policy. The range must not overlap the hosts' own networks."))
	}

	if err := n.balancer.XDPFailure(); err != nil {
		host.Alarms = append(host.Alarms, alarm(api.AlarmNetworkDegraded, api.Warning, err,
			"VIPs still work. XDP needs driver support, a standard MTU and no other XDP program. "+
				"To turn XDP off, run `colloid cluster policy add bpfd 'xdp false' --replace`."))
	}

	for _, posted := range n.notices.List() {
		host.Alarms = append(host.Alarms, alarm(api.AlarmNetworkDegraded, api.Warning, errors.New(posted.Text), posted.Hint))
	}

	if n.blocked != nil {
		host.Alarms = append(host.Alarms, n.blocked)
	}

	return host
}
