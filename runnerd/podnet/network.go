package podnet

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"colloid.net/internal/hostnet"
	"colloid.net/internal/hostnet/nft"
	"colloid.net/internal/hostnet/sysctl"
	"colloid.net/internal/notice"
	"colloid.net/internal/workload"
	"colloid.net/ipc/clusternet"
	"colloid.net/runnerd/policy"
)

// Options configures a Network.
type Options struct {
	Directory string // state directory of runnerd, absolute
	// Changed is called, on any goroutine, when the network or its resolver is created or removed.
	Changed func()
	// Notices receives the limits that containers have hit, and the settings that were repaired.
	Notices *notice.Board
	// WorkloadAt names the workload of the container with an IPv4 address. It is called on any goroutine.
	WorkloadAt func(netip.Addr) string
}

// Request describes the network that a container needs.
type Request struct {
	Settings policy.Network
	Cell     uint64
	Ports    []workload.Port // without ranges
	Internal bool            // the container may not open connections that leave the cluster
	Sealed   bool            // it reaches only the other sealed containers of this host, and only they and the host reach it
	// Offered lists the container ports that IPv6 clients must reach even if the server listens on IPv4 only.
	Offered []workload.Port
	// DockerResolver makes the name server answer at the address of Docker's too.
	DockerResolver bool
}

// Lease describes a container's network.
type Lease struct {
	Namespace  string     // path of its network namespace
	IPv4, IPv6 netip.Addr // IPv6 is invalid where the kernel has none
	Gateway    netip.Addr // the host's IPv4 address on the bridge
	Resolvers  []netip.Addr
}

// Refusal is a permanent error.
type Refusal struct{ text string }

func (r *Refusal) Error() string { return r.text }

// Network manages the container network of one runnerd.
type Network struct {
	options Options

	mutex         sync.Mutex
	pool          *pool
	ipv6          bool // the kernel supports IPv6
	access        Access
	installed     nft.Installed
	ready         bool // bridge, rules and sysctls have been set up by this process
	host          hostnet.Keeper
	stopWatching  func()               // ends the watch of the routing rules; nil before it begins
	sockets       map[string]*sockets  // by lease
	reserved      map[string]time.Time // when each of the leases expires that no container has yet
	clusterPorts  map[workload.Port]*clusterPort
	vacancy       time.Duration // shortened by tests
	limits        limits
	watch         portWatch
	relayed       relayQuotas
	conntrackSize func() int // replaced by tests, because all namespaces share the size of the conntrack table

	// Check repeats the steps that have failed.
	unreleased  map[string]bool // leases
	unforgotten []workload.Port // see forgetFlows
	isUnswept   bool
	isClosed    bool

	resolverMutex sync.Mutex // never held for long
	resolver      resolver
}

// Open loads the saved leases. Call Retain next.
func Open(options Options) (*Network, error) {
	p, err := openPool(options.Directory)
	if err != nil {
		return nil, err
	}
	if options.Changed == nil {
		options.Changed = func() {}
	}
	if options.Notices == nil {
		options.Notices = new(notice.Board)
	}

	if options.WorkloadAt == nil {
		options.WorkloadAt = netip.Addr.String
	}

	return &Network{
		options: options, pool: p, ipv6: sysctl.HasIPv6(), sockets: map[string]*sockets{}, conntrackSize: conntrackSize,
		relayed: newRelayQuotas(), clusterPorts: map[workload.Port]*clusterPort{}, vacancy: vacancy,
		reserved: map[string]time.Time{}, unreleased: map[string]bool{},
	}, nil
}

// Retain removes the networks of all other containers and restores the bridge, rules and DNS sockets.
func (n *Network) Retain(names []string) error {
	n.mutex.Lock()
	defer n.mutex.Unlock()

	known := map[string]bool{}
	for _, name := range names {
		known[name] = true
	}

	// After a reboot no lease is left, so all are dropped with one write. sweep removes whatever the kernel has of them.
	var ports []workload.Port
	before := len(n.pool.leases)
	for name, l := range n.pool.leases {
		if !known[name] {
			ports = append(ports, n.pool.ownPorts(l.ports)...)
			delete(n.pool.leases, name)
			n.closeSockets(name)
		}
	}
	if len(n.pool.leases) < before {
		n.pool.saveRemoval()
	}

	failures := []error{n.sweep()}
	n.syncPorts()
	for name := range n.pool.leases {
		n.resumeFallback(name)
	}

	if !n.pool.isIdle() {
		failures = append(failures, n.up())
	}

	return errors.Join(append(failures, n.forgetFlows(ports))...)
}

// sweep removes pinned namespaces and ports that have no lease.
func (n *Network) sweep() (err error) {
	defer func() { n.isUnswept = err != nil }()

	var failures []error
	entries, err := os.ReadDir(filepath.Join(n.options.Directory, directoryNamespaces))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		failures = append(failures, err)
	}

	for _, entry := range entries {
		if _, leased := n.pool.leases[entry.Name()]; !leased {
			failures = append(failures, n.removeNamespace(entry.Name()))
		}
	}

	if n.pool.bridge == "" {
		return errors.Join(failures...)
	}

	for _, port := range n.strayPorts() {
		failures = append(failures, removeLink(port))
	}

	if n.pool.isIdle() {
		failures = append(failures, n.down())
	}

	return errors.Join(failures...)
}

// Prepare sets up a container's network. It is idempotent.
func (n *Network) Prepare(ctx context.Context, name string, request Request) (Lease, error) {
	lease, bridge, err := n.prepare(ctx, name, request)
	if err == nil {
		deadline := time.Now().Add(carrierTimeout)
		awaitCarriers(bridge, portName(bridge, name), lease.Namespace, deadline)
		if lease.IPv6.IsValid() {
			n.mutex.Lock()
			gateway := addressOf(n.pool.ipv6, 1)
			n.mutex.Unlock()
			awaitAddresses(lease, gateway, deadline)
		}
	}

	if err == nil && request.DockerResolver {
		err = inNamespace(lease.Namespace, func() error { return redirectDockerResolver(lease.Gateway) })
	}

	return lease, err
}

func (n *Network) prepare(ctx context.Context, name string, request Request) (result Lease, bridge string, err error) {
	n.mutex.Lock()
	defer n.mutex.Unlock()

	if err := ctx.Err(); err != nil {
		return result, "", err
	}

	ports := published(request.Ports)
	if len(ports) > PortsMax {
		return result, "", &Refusal{fmt.Sprintf("a container publishes %d ports, expected at most %d", len(ports), PortsMax)}
	}
	if err := n.choose(request); err != nil {
		return result, "", err
	}

	l, err := n.pool.take(name, lease{ports: ports, internal: request.Internal, sealed: request.Sealed})
	if err != nil {
		return result, "", errors.Join(err, n.downIfIdle())
	}

	delete(n.unreleased, name)
	added, err := n.holdPorts(name)
	if err == nil && !n.takeReserved(name) {
		err = n.realize(name, l)
	} else if err == nil && len(ports) > 0 {
		err = n.applyRules()
	}
	if err == nil {
		n.startFallback(name, request.Offered)
		err = forgetFlows(added)
	}
	if err != nil {
		return result, "", errors.Join(err, n.release(name))
	}

	result = Lease{Namespace: n.namespacePath(name), IPv4: addressOf(n.pool.ipv4, l.number), Resolvers: n.resolvers()}
	result.Gateway = addressOf(n.pool.ipv4, 1)
	if n.ipv6 {
		result.IPv6 = addressOf(n.pool.ipv6, l.number)
	}

	return result, n.pool.bridge, nil
}

// choose selects the bridge and address ranges for a new network. Changed settings apply only after the last container
// and the last published port are gone.
func (n *Network) choose(request Request) error {
	n.pool.fixed = request.Settings.IPv4.IsValid() || request.Settings.IPv6.IsValid()
	if n.pool.bridge != "" {
		return n.renumber()
	}

	bridge := request.Settings.Bridge
	if bridge == "" {
		bridge = DefaultBridge
	}

	ipv4, ipv6 := request.Settings.IPv4, request.Settings.IPv6
	for _, p := range []netip.Prefix{ipv4, ipv6} {
		if !p.IsValid() {
			continue
		}
		if other := n.inUse(p, bridge, rangeBits(p)); other != "" {
			return &Refusal{fmt.Sprintf("pod_network %s overlaps the route %s of this host: choose another range", p, other)}
		}
	}

	if four, six := clusterSubnets(); !n.pool.fixed && n.isFreeClusterSubnet(four, bridge) {
		ipv4, ipv6 = four, six
	}

	for try := 0; !ipv4.IsValid() || !ipv6.IsValid(); try++ {
		if try == deriveTries {
			return &Refusal{"this host's routes leave no part of " + clusternet.Default.String() + " free for containers: " +
				"choose another range with `colloid cluster policy add bpfd 'range PREFIX' --replace`"}
		}

		four, six := derived(request.Cell, try)
		if !ipv4.IsValid() && n.inUse(four, bridge, rangeBits(four)) == "" {
			ipv4 = four
		}
		if !ipv6.IsValid() && n.inUse(six, bridge, rangeBits(six)) == "" {
			ipv6 = six
		}
	}

	n.pool.bridge, n.pool.ipv4, n.pool.ipv6, n.ready = bridge, ipv4, ipv6, false
	n.ipv6 = sysctl.HasIPv6()
	return nil
}

// realize creates the kernel state for a lease.
func (n *Network) realize(name string, l lease) error {
	wasReady := n.ready
	if err := n.up(); err != nil {
		return err
	}

	bridge, err := netlink.LinkByName(n.pool.bridge)
	if err != nil {
		return fmt.Errorf("bridge %s: %w", n.pool.bridge, err)
	}

	// Remove any partial setup from an earlier start.
	n.socketsOf(name).closeFallback()
	if err := errors.Join(unplug(n.pool.bridge, name), n.removeNamespace(name)); err != nil {
		return err
	}

	// Install the rules first, so that no packet bypasses them.
	if wasReady {
		if err := n.applyRules(); err != nil {
			return err
		}
	}

	if err := n.makeNamespace(name); err != nil {
		return err
	}

	return n.plug(bridge, name, l)
}

// up sets up the state shared by all containers.
func (n *Network) up() error {
	if n.ready {
		if _, err := netlink.LinkByName(n.pool.bridge); err == nil {
			return nil
		}
	}

	n.ready, n.installed = false, nil
	if _, err := n.ensureBridge(); err != nil {
		return err
	}

	_ = n.openResolver() // containers are of use without it; Check tries again, and reports the error
	if err := n.applyRules(); err != nil {
		return err
	}

	if n.stopWatching == nil {
		n.stopWatching = hostnet.WatchRules(n.repairRouting)
	}
	n.host.Rescan()
	if err := n.ensureHost(); err != nil {
		return err
	}

	n.checkLimits()
	n.ready = true
	n.options.Changed()
	return nil
}

func (n *Network) repairRouting() {
	n.mutex.Lock()
	defer n.mutex.Unlock()

	if n.ready {
		n.host.Rescan()
		_ = n.ensureHost() // Check tries again, and reports the error
	}
}

func (n *Network) ensureHost() error {
	return n.host.Ensure(hostnet.Forwarding{IPv4: true, IPv6: n.ipv6}, n.options.Notices)
}

// Release removes a container's network, if it exists.
func (n *Network) Release(name string) error {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	err := n.release(name)
	// The container may have had a port with mode=host that now belongs to its workload.
	if added := n.holdClusterPorts(); len(added) > 0 && n.ready {
		err = errors.Join(err, n.applyRules(), n.forgetFlows(added))
	}
	return err
}

func (n *Network) release(name string) error {
	l, known := n.pool.leases[name]
	if !known {
		return nil
	}

	delete(n.reserved, name)
	n.unreleased[name] = true
	if err := errors.Join(unplug(n.pool.bridge, name), n.removeNamespace(name)); err != nil {
		return err
	}

	n.pool.drop(name)
	delete(n.unreleased, name)
	n.stopListening(name)
	defer n.closeSockets(name) // after the rules, so that no other program gets a port that is still translated

	var err error
	if n.pool.isIdle() {
		err = n.down()
	} else if n.ready { // otherwise up installs them
		err = n.applyRules()
	}

	return errors.Join(err, n.forgetFlows(n.pool.ownPorts(l.ports)))
}

// forgetFlows deletes the flows to some ports, and those that an earlier call could not delete.
func (n *Network) forgetFlows(ports []workload.Port) error {
	n.unforgotten = append(n.unforgotten, ports...)
	if err := forgetFlows(n.unforgotten); err != nil {
		return err
	}

	n.unforgotten = nil
	return nil
}

// retry repeats the steps of setting up and removing networks that have failed.
func (n *Network) retry() error {
	failures := []error{n.forgetFlows(nil)}
	for name := range maps.Clone(n.unreleased) {
		failures = append(failures, n.release(name))
	}
	if n.isUnswept {
		failures = append(failures, n.sweep())
	}

	switch {
	case n.pool.bridge == "":
	case n.pool.isIdle():
		failures = append(failures, n.down())
	case !n.ready:
		failures = append(failures, n.up())
	case len(n.resolver.sockets) == 0:
		failures = append(failures, n.repairResolver())
	}

	return errors.Join(failures...)
}

func (n *Network) downIfIdle() error {
	if n.pool.bridge == "" || !n.pool.isIdle() {
		return nil
	}
	return n.down()
}

// down removes the shared state. On failure the file is kept, so that the removal is retried.
func (n *Network) down() error {
	n.setResolver(resolver{})
	n.ready, n.limits = false, limits{}
	if err := removeRules(n.pool.bridge); err != nil {
		return err
	}

	if bridge, err := netlink.LinkByName(n.pool.bridge); err == nil && n.isOurs(bridge) {
		if err := netlink.LinkDel(bridge); err != nil && !errors.Is(err, unix.ENODEV) {
			return fmt.Errorf("remove bridge %s: %w", n.pool.bridge, err)
		}
	}

	if err := n.host.Release(); err != nil {
		return err
	}

	_ = os.Remove(filepath.Join(n.options.Directory, directoryNamespaces))
	n.pool.bridge = ""
	n.pool.saveRemoval()

	n.options.Changed()
	return nil
}

// Allow replaces the list of host destinations that containers may reach.
func (n *Network) Allow(access Access) error {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	n.access = access
	if !n.ready {
		return nil
	}
	return n.applyRules()
}

// Subnets returns the subnets of the bridge. A running container with an address outside them must be restarted.
func (n *Network) Subnets() (ipv4, ipv6 netip.Prefix) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	return n.pool.ipv4, n.pool.ipv6
}

// Check restores the settings, ports and rules that another program changed, and reports whether rules were among them.
// Call it every second: without the rules, containers can reach the host and published ports stop working.
func (n *Network) Check() (repaired bool, err error) {
	n.mutex.Lock()
	defer n.mutex.Unlock()

	if n.isClosed {
		return false, nil
	}

	unfinished := n.retry()
	if !n.ready {
		return false, unfinished
	}
	if err := n.renumber(); err != nil {
		return false, err
	}

	lost, err := n.installed.Lost()
	if lost {
		n.installed = nil
	}
	if n.installed == nil { // the rules were removed, or their last update failed
		err = n.applyRules()
	}

	n.checkLimits()
	n.reportBlockedPorts()
	return lost, errors.Join(unfinished, err, sysctl.Set(ofBridge(n.pool.bridge)...), n.ensureHost(), n.holdMissingPorts())
}

// Close closes all sockets and leaves the network in place.
func (n *Network) Close() {
	n.mutex.Lock()
	defer n.mutex.Unlock()

	n.setResolver(resolver{})
	for name := range n.sockets {
		n.closeSockets(name)
	}

	for _, c := range n.clusterPorts {
		c.close()
	}

	if n.stopWatching != nil {
		n.stopWatching()
	}
	n.ready, n.isClosed = false, true
}

// prefixes returns the subnets in use.
func (n *Network) prefixes() []netip.Prefix {
	if n.ipv6 {
		return []netip.Prefix{n.pool.ipv4, n.pool.ipv6}
	}
	return []netip.Prefix{n.pool.ipv4}
}
