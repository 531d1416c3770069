package podnet

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/fnv"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"colloid.net/internal/hostnet/sysctl"
	"colloid.net/ipc/clusternet"
)

// interfaceInside is the name of a container's interface.
const interfaceInside = "eth0"

// portName returns the host's end of a container's veth pair.
func portName(bridge, name string) string {
	hash := sha256.Sum256([]byte(bridge + " " + name))
	return "col" + hex.EncodeToString(hash[:6])
}

// macOf derives a stable, locally administered MAC address from an IPv4 address.
func macOf(a netip.Addr) net.HardwareAddr {
	four := a.As4()
	return net.HardwareAddr{0x02, 0xc0, four[0], four[1], four[2], four[3]}
}

// linkLocal returns the link-local address that the kernel derives from a MAC address (RFC 4291, appendix A).
func linkLocal(mac net.HardwareAddr) netip.Addr {
	return netip.AddrFrom16([16]byte{
		0xfe, 0x80, 8: mac[0] ^ 2, 9: mac[1], 10: mac[2], 11: 0xff, 12: 0xfe, 13: mac[3], 14: mac[4], 15: mac[5],
	})
}

// markOf derives the bridge's MAC address from the state directory. It identifies the bridge as ours because, unlike an
// alias, it is set atomically at creation.
func markOf(directory string) net.HardwareAddr {
	hash := fnv.New32a()
	hash.Write([]byte(directory))
	return net.HardwareAddr(hash.Sum([]byte(clusternet.BridgeMAC)))
}

func (n *Network) isOurs(bridge netlink.Link) bool {
	return bridge.Type() == "bridge" && bytes.Equal(bridge.Attrs().HardwareAddr, markOf(n.options.Directory))
}

// ensureBridge creates or reconfigures the bridge.
func (n *Network) ensureBridge() (netlink.Link, error) {
	bridge, err := netlink.LinkByName(n.pool.bridge)
	if errors.As(err, &netlink.LinkNotFoundError{}) {
		bridge, err = n.makeBridge()
	}
	if err != nil {
		return nil, fmt.Errorf("bridge %s: %w", n.pool.bridge, err)
	}
	if !n.isOurs(bridge) {
		return nil, &Refusal{fmt.Sprintf("interface %s already exists and does not belong to this cell: choose "+
			"another name with pod_bridge NAME", n.pool.bridge)}
	}

	for _, prefix := range n.prefixes() {
		address := &netlink.Addr{IPNet: network(prefix, 1), Flags: unix.IFA_F_NODAD}
		if err := netlink.AddrReplace(bridge, address); err != nil {
			return nil, fmt.Errorf("bridge %s: add address %s: %w", n.pool.bridge, address.IPNet, err)
		}
	}

	if err := sysctl.Set(ofBridge(n.pool.bridge)...); err != nil {
		return nil, err
	}
	if mtu := uplinkMTU(); bridge.Attrs().MTU != mtu {
		_ = netlink.LinkSetMTU(bridge, mtu) // not fatal: each veth has the right MTU
	}
	if err := netlink.LinkSetUp(bridge); err != nil {
		return nil, fmt.Errorf("bring bridge %s up: %w", n.pool.bridge, err)
	}

	return bridge, nil
}

func (n *Network) makeBridge() (netlink.Link, error) {
	no := false // disable multicast snooping, so that neighbour discovery needs no MLD querier
	attributes := netlink.NewLinkAttrs()
	attributes.Name, attributes.MTU = n.pool.bridge, uplinkMTU()

	// Set an explicit MAC address. Otherwise the bridge borrows a port's, and it changes when that port is removed.
	attributes.HardwareAddr = markOf(n.options.Directory)
	if err := netlink.LinkAdd(&netlink.Bridge{LinkAttrs: attributes, MulticastSnooping: &no}); err != nil {
		return nil, fmt.Errorf("create: %w", err)
	}

	return netlink.LinkByName(n.pool.bridge)
}

// network returns the numbered address in p as a net.IPNet.
func network(p netip.Prefix, number int) *net.IPNet {
	a := addressOf(p, number)
	return &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(p.Bits(), a.BitLen())}
}

// uplinkMTU returns the MTU of the host's uplink.
func uplinkMTU() int {
	const ethernet = 1500
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		routes, err := netlink.RouteList(nil, family)
		if err != nil {
			continue
		}

		for _, route := range routes {
			if !isDefault(route) {
				continue
			}
			if link, err := netlink.LinkByIndex(route.LinkIndex); err == nil && link.Attrs().MTU >= 1280 {
				return min(link.Attrs().MTU, 65535)
			}
		}
	}

	return ethernet
}

func isDefault(r netlink.Route) bool {
	if r.Dst == nil {
		return true
	}
	ones, _ := r.Dst.Mask.Size()
	return ones == 0
}

// isForOutsiders reports whether a route is that of bpfd to clusternet.OutsiderVia, which lies in the cell's own subnet.
func isForOutsiders(r netlink.Route) bool {
	if ones, bits := r.Dst.Mask.Size(); ones != bits {
		return false
	}

	link, err := netlink.LinkByIndex(r.LinkIndex)
	return err == nil && link.Attrs().Name == clusternet.Device
}

// rangeBits returns the length of the default range in the IP version of p. A wider route, such as 10.0.0.0/8 to a provider's
// private networks, is like a default route: it does not say which addresses are in use.
func rangeBits(p netip.Prefix) int {
	if p.Addr().Is6() {
		return clusternet.Default.IPv6.Bits()
	}
	return clusternet.Default.IPv4.Bits()
}

// inUse returns a host route that overlaps p, or "". It ignores the routes whose prefix is shorter than bitsMin.
func (n *Network) inUse(p netip.Prefix, bridge string, bitsMin int) string {
	family, own := netlink.FAMILY_V4, -1
	if p.Addr().Is6() {
		family = netlink.FAMILY_V6
	}
	if link, err := netlink.LinkByName(bridge); err == nil {
		own = link.Attrs().Index
	}

	routes, err := netlink.RouteList(nil, family)
	if err != nil {
		return ""
	}

	for _, route := range routes {
		if isDefault(route) || route.LinkIndex == own {
			continue
		}
		a, _ := netip.AddrFromSlice(route.Dst.IP)
		ones, _ := route.Dst.Mask.Size()
		other := netip.PrefixFrom(a.Unmap(), ones)
		if ones >= bitsMin && other.Overlaps(p) && !isForOutsiders(route) {
			return other.String()
		}
	}

	return ""
}

// namespacePath returns where the network namespace of a container is pinned.
func (n *Network) namespacePath(name string) string {
	return filepath.Join(n.options.Directory, directoryNamespaces, name)
}

const directoryNamespaces = "netns"

// inNamespace runs a function in the network namespace at path, or in a new one if path is "".
func inNamespace(path string, call func() error) error {
	result := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked: the thread ends with the goroutine
		if path == "" {
			if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
				result <- fmt.Errorf("create a network namespace: %w", err)
				return
			}
			result <- call()
			return
		}

		fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err == nil {
			err = unix.Setns(fd, unix.CLONE_NEWNET)
			unix.Close(fd)
		}
		if err != nil {
			result <- fmt.Errorf("enter network namespace %s: %w", path, err)
			return
		}

		result <- call()
	}()

	return <-result
}

// makeNamespace makes the namespace of a container and pins it at its path.
func (n *Network) makeNamespace(name string) error {
	path := n.namespacePath(name)
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return fmt.Errorf("create %s: %w", filepath.Dir(path), err)
	}

	file, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_RDONLY, 0o400)
	if err != nil {
		return fmt.Errorf("create %s: %w", path, err)
	}

	file.Close()
	return inNamespace("", func() error {
		if err := unix.Mount("/proc/thread-self/ns/net", path, "", unix.MS_BIND, ""); err != nil {
			return fmt.Errorf("pin a network namespace at %s: %w", path, err)
		}
		return sysctl.Set(ofContainer()...)
	})
}

// removeNamespace unpins a container's namespace. It survives while it has processes.
func (n *Network) removeNamespace(name string) error {
	path := n.namespacePath(name)
	if err := unix.Unmount(path, unix.MNT_DETACH); err != nil && err != unix.EINVAL && err != unix.ENOENT {
		return fmt.Errorf("unpin network namespace %s: %w", path, err)
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// plug connects a container's namespace to the bridge.
func (n *Network) plug(bridge netlink.Link, name string, l lease) error {
	path := n.namespacePath(name)
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open network namespace %s: %w", path, err)
	}
	defer unix.Close(fd)

	attributes := netlink.NewLinkAttrs()
	attributes.Name, attributes.MTU = portName(n.pool.bridge, name), bridge.Attrs().MTU

	// One netlink message creates the pair, moves one end and attaches the other, so a crash leaves no partial state.
	attributes.MasterIndex = bridge.Attrs().Index
	err = netlink.LinkAdd(&netlink.Veth{
		LinkAttrs: attributes, PeerName: interfaceInside, PeerNamespace: netlink.NsFd(fd),
		PeerHardwareAddr: macOf(addressOf(n.pool.ipv4, l.number)), PeerMTU: uint32(attributes.MTU),
	})
	if err != nil {
		return fmt.Errorf("create container interface %s: %w", attributes.Name, err)
	}

	port, err := netlink.LinkByName(attributes.Name)
	if err != nil {
		return err
	}

	// The host end of the veth pair needs no IPv6 address.
	_ = sysctl.Set("ipv6/conf/" + attributes.Name + "/disable_ipv6=1")
	// With br_netfilter, a container's connection to its own published port is translated inside the bridge and must
	// leave through the bridge port on which it arrived.
	if err := netlink.LinkSetHairpin(port, true); err != nil {
		return fmt.Errorf("enable hairpin mode on %s: %w", attributes.Name, err)
	}
	if err := netlink.LinkSetUp(port); err != nil {
		return fmt.Errorf("bring %s up: %w", attributes.Name, err)
	}

	return inNamespace(path, func() error { return n.configure(l) })
}

// carrierTimeout covers the kernel's link watch delay of up to a second, during which an interface drops packets.
const carrierTimeout = 1200 * time.Millisecond

func awaitCarriers(bridge, port, namespace string, deadline time.Time) {
	await := func(name string) {
		for ; time.Now().Before(deadline); time.Sleep(time.Millisecond) {
			link, err := netlink.LinkByName(name)
			if err != nil {
				return
			}

			if link.Attrs().OperState == netlink.OperUp {
				// The kernel reports the state just before the interface can send, under the RTNL lock. Taking that
				// lock waits for it to finish.
				_ = netlink.LinkSetUp(link)
				return
			}
		}
	}

	_ = inNamespace(namespace, func() error { await(interfaceInside); return nil })
	await(port)
	await(bridge) // the bridge gains carrier with its first port
}

// awaitAddresses waits for the local IPv6 routes of a container and its bridge, which the kernel adds asynchronously.
// Until then neighbour replies are dropped, delaying the first connection by a second.
func awaitAddresses(l Lease, gateway netip.Addr, deadline time.Time) {
	await := func(address netip.Addr) {
		for ; time.Now().Before(deadline) && !isLocal(address); time.Sleep(time.Millisecond) {
		}
	}
	_ = inNamespace(l.Namespace, func() error { await(l.IPv6); return nil })
	await(gateway)
}

// isLocal reports whether an address is local to this network namespace.
func isLocal(address netip.Addr) bool {
	routes, err := netlink.RouteGet(address.AsSlice())
	return err == nil && len(routes) > 0 && routes[0].Type == unix.RTN_LOCAL
}

// configure sets a container's addresses and routes from inside its namespace.
func (n *Network) configure(l lease) error {
	loopback, err := netlink.LinkByName("lo")
	if err == nil {
		err = netlink.LinkSetUp(loopback)
	}
	if err != nil {
		return fmt.Errorf("bring lo up: %w", err)
	}

	inside, err := netlink.LinkByName(interfaceInside)
	if err != nil {
		return err
	}

	for _, prefix := range n.prefixes() {
		address := &netlink.Addr{IPNet: network(prefix, l.number), Flags: unix.IFA_F_NODAD | unix.IFA_F_NOPREFIXROUTE}
		if err := netlink.AddrReplace(inside, address); err != nil {
			return fmt.Errorf("add container address %s: %w", address.IPNet, err)
		}
	}

	if err := netlink.LinkSetUp(inside); err != nil {
		return fmt.Errorf("bring container interface %s up: %w", interfaceInside, err)
	}

	for _, prefix := range n.prefixes() {
		everything := net.IPNet{IP: make(net.IP, prefix.Addr().BitLen()/8), Mask: net.CIDRMask(0, prefix.Addr().BitLen())}
		route := &netlink.Route{
			LinkIndex: inside.Attrs().Index, Gw: addressOf(prefix, 1).AsSlice(), Dst: &everything,
		}

		// Only the gateway is on-link: other containers are reached through it.
		gateway := &netlink.Route{LinkIndex: route.LinkIndex, Dst: netlink.NewIPNet(route.Gw), Scope: netlink.SCOPE_LINK}
		if err := netlink.RouteReplace(gateway); err != nil {
			return fmt.Errorf("add the container's default route via %s: %w", route.Gw, err)
		}
		if err := netlink.RouteReplace(route); err != nil {
			return fmt.Errorf("add the container's default route via %s: %w", route.Gw, err)
		}
	}

	return nil
}

// unplug deletes a container's veth pair.
func unplug(bridge, name string) error { return removeLink(portName(bridge, name)) }

func removeLink(name string) error {
	link, err := netlink.LinkByName(name)
	if errors.As(err, &netlink.LinkNotFoundError{}) {
		return nil
	}
	if err == nil {
		err = netlink.LinkDel(link)
	}
	if errors.Is(err, unix.ENODEV) { // already deleted with its namespace
		return nil
	}

	if err != nil {
		return fmt.Errorf("remove interface %s: %w", name, err)
	}

	return nil
}

// strayPorts returns the bridge ports that have no lease.
func (n *Network) strayPorts() []string {
	bridge, err := netlink.LinkByName(n.pool.bridge)
	if err != nil || !n.isOurs(bridge) {
		return nil
	}

	links, err := netlink.LinkList()
	if err != nil {
		return nil
	}

	known := map[string]bool{}
	for name := range n.pool.leases {
		known[portName(n.pool.bridge, name)] = true
	}

	var list []string
	for _, link := range links {
		if a := link.Attrs(); a.MasterIndex == bridge.Attrs().Index && !known[a.Name] && link.Type() == "veth" {
			list = append(list, a.Name)
		}
	}

	return list
}
