package podnet

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"colloid.net/internal/hostnet/nft"
	"colloid.net/internal/hostnet/sysctl"
	"colloid.net/ipc/clusternet"
)

// resolver holds the DNS sockets. runnerd binds them to the bridge, and meshd serves them.
type resolver struct {
	sockets    []socket
	ranges     []netip.Prefix
	generation uint64 // changes when the bridge is recreated
}

type socket struct {
	ipv6, stream bool
	file         *os.File
}

const (
	dnsPort         = 53
	resolverBacklog = 1024
	resolverBuffer  = 4 << 20 // for about 10,000 queries
)

// ErrResolverPortTaken means that another program listens on the resolver's port.
var ErrResolverPortTaken = fmt.Errorf("containers cannot resolve names, because another program uses port %d", clusternet.ResolverPort)

// Resolver returns the container ranges to serve DNS for, and a generation that changes with the sockets. The ranges
// are empty if there is no network or the sockets cannot be bound.
func (n *Network) Resolver() (ranges []netip.Prefix, generation uint64) {
	n.resolverMutex.Lock()
	defer n.resolverMutex.Unlock()
	return n.resolver.ranges, n.resolver.generation
}

// ResolverSocket returns a duplicate of a DNS socket.
func (n *Network) ResolverSocket(ipv6, stream bool) (*os.File, error) {
	n.resolverMutex.Lock()
	defer n.resolverMutex.Unlock()

	for _, s := range n.resolver.sockets {
		if s.ipv6 == ipv6 && s.stream == stream {
			fd, err := unix.FcntlInt(s.file.Fd(), unix.F_DUPFD_CLOEXEC, 0)
			if err != nil {
				return nil, err
			}
			return os.NewFile(uintptr(fd), s.file.Name()), nil
		}
	}

	return nil, errors.New("the DNS socket is not available")
}

// openResolver binds the sockets. The rules lead no query to them until the next applyRules.
func (n *Network) openResolver() error {
	n.setResolver(resolver{})
	bridge, err := netlink.LinkByName(n.pool.bridge)
	if err != nil {
		return err
	}

	fresh := resolver{ranges: n.prefixes(), generation: uint64(bridge.Attrs().Index)}
	for _, prefix := range fresh.ranges {
		for _, stream := range []bool{false, true} {
			address := addressOf(prefix, 1)
			file, err := bindResolver(n.pool.bridge, address, stream)
			if err != nil {
				fresh.close()
				return err
			}
			fresh.sockets = append(fresh.sockets, socket{address.Is6(), stream, file})
		}
	}

	n.setResolver(fresh)
	return nil
}

// setResolver replaces the sockets and closes the previous ones.
func (n *Network) setResolver(r resolver) {
	n.resolverMutex.Lock()
	defer n.resolverMutex.Unlock()
	n.resolver.close()
	n.resolver = r
}

func (r *resolver) close() {
	for _, s := range r.sockets {
		s.file.Close()
	}
}

// bindResolver binds a socket to an address and to the bridge device, so that other interfaces cannot reach it.
func bindResolver(bridge string, address netip.Addr, stream bool) (*os.File, error) {
	family, kind := unix.AF_INET, unix.SOCK_DGRAM
	if address.Is6() {
		family = unix.AF_INET6
	}
	if stream {
		kind = unix.SOCK_STREAM
	}

	fd, err := unix.Socket(family, kind|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}

	steps := []error{
		// meshd still holds the previous runnerd's sockets.
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEPORT, 1),
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1),
		unix.BindToDevice(fd, bridge),
	}
	if address.Is6() {
		steps = append(steps, unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_V6ONLY, 1))
		steps = append(steps, unix.Bind(fd, &unix.SockaddrInet6{Port: clusternet.ResolverPort, Addr: address.As16()}))
	} else {
		steps = append(steps, unix.Bind(fd, &unix.SockaddrInet4{Port: clusternet.ResolverPort, Addr: address.As4()}))
	}

	if stream {
		steps = append(steps, unix.Listen(fd, resolverBacklog))
	} else {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, resolverBuffer) // refused in a user namespace
	}

	if err := cmp.Or(steps...); err != nil {
		unix.Close(fd)
		if errors.Is(err, unix.EADDRINUSE) {
			return nil, ErrResolverPortTaken
		}
		return nil, fmt.Errorf("containers cannot resolve names: bind port %d on %s: %w", clusternet.ResolverPort, bridge, err)
	}

	return os.NewFile(uintptr(fd), "resolver"), nil
}

// resolvers returns the name servers for a container's /etc/resolv.conf. A container reads that file once, so it has the
// same servers while the sockets are missing.
func (n *Network) resolvers() (list []netip.Addr) {
	for _, prefix := range n.prefixes() {
		list = append(list, addressOf(prefix, 1))
	}
	return list
}

// repairResolver opens the sockets that up could not bind.
func (n *Network) repairResolver() error {
	if err := n.openResolver(); err != nil {
		return err
	}

	n.options.Changed()
	return n.applyRules()
}

// leadToResolver delivers the queries for port 53 of a gateway to the resolver's sockets. The port is rewritten after all
// firewalls, and in a reply before them, so they see only port 53. That needs no rule in a container's namespace, and
// therefore also serves the containers that were started by an earlier runnerd.
func (r *rules) leadToResolver(early, replies *nftables.Chain) {
	const source, destination = 0, 2 // offsets of the ports
	deliver := r.Chain(r.inet, "to_resolver", nftables.ChainTypeFilter, nftables.ChainHookInput, afterFirewalls+2)

	// Each query has another source port, and would occupy a conntrack entry for 30 s. An untracked query also escapes the
	// translation of a published port 53, whether that is Colloid's or Docker's.
	untrack := nft.Expr{&expr.Notrack{}}
	for _, subnet := range r.subnets() {
		gateway := addressOf(subnet, 1)
		fromGateway := slices.Concat(nft.Source(gateway.Is6()), nft.Equal(gateway.AsSlice()...))

		for _, protocol := range []struct {
			match    nft.Expr
			checksum uint32 // its offset
		}{{nft.UDP, 6}, {nft.TCP, 16}} {
			setPort := func(offset uint32, port uint16) nft.Expr {
				return slices.Concat(nft.Value(nft.Port(port)...), nft.Store(nft.Transport, offset, 2, protocol.checksum))
			}

			isQuery := slices.Concat(r.from, nft.ToAddr(gateway), protocol.match, nft.ToPort(dnsPort))
			isReply := slices.Concat(r.to, fromGateway, protocol.match,
				nft.Load(nft.Transport, 1, source, 2), nft.Equal(nft.Port(clusternet.ResolverPort)...))

			r.Rule(early, isQuery, untrack)
			r.Rule(deliver, isQuery, setPort(destination, clusternet.ResolverPort))
			r.Rule(replies, isReply, setPort(source, dnsPort), untrack)
		}
	}
}

// dockerResolver is the address of Docker's name server in a container. Configurations of nginx and HAProxy name it.
var dockerResolver = netip.AddrFrom4([4]byte{127, 0, 0, 11})

// redirectDockerResolver sends the queries for dockerResolver to the gateway. It runs in the container's namespace.
func redirectDockerResolver(gateway netip.Addr) error {
	b := nft.NewBatch()
	table := b.Table(nftables.TableFamilyIPv4, "colloid-resolver")
	loopback := netip.MustParsePrefix("127.0.0.0/8")

	output := b.Chain(table, "output", nftables.ChainTypeNAT, nftables.ChainHookOutput, *nftables.ChainPriorityNATDest)
	for _, protocol := range []nft.Expr{nft.UDP, nft.TCP} {
		b.Rule(output, nft.ToAddr(dockerResolver), protocol, nft.ToPort(dnsPort), nft.Value(gateway.AsSlice()...), nft.DNAT(false, 0))
	}

	leaving := b.Chain(table, "leaving", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, *nftables.ChainPriorityNATSource)
	b.Rule(leaving, nft.Translated, nft.Expr{&expr.Masq{}})

	// The queries come from a loopback address, so they need route_localnet, which must not let anything else in.
	arriving := b.Chain(table, "arriving", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, *nftables.ChainPriorityRaw)
	b.Rule(arriving, nft.Input(interfaceInside), nft.To(loopback), nft.Drop)
	b.Rule(arriving, nft.Input(interfaceInside), nft.From(loopback), nft.Drop)

	if _, err := b.Commit(nil); err != nil {
		return fmt.Errorf("redirect %s: %w", dockerResolver, err)
	}

	return sysctl.Set("ipv4/conf/" + interfaceInside + "/route_localnet=1")
}
