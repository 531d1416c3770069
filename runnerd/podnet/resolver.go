package podnet

import (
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
	"colloid.net/internal/hostnet/resolvconf"
	"colloid.net/internal/hostnet/sysctl"
)

// resolver holds the DNS sockets. runnerd binds them for meshd, which cannot bind privileged ports.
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
	resolverPort    = 53
	resolverBacklog = 1024
	resolverBuffer  = 4 << 20 // for about 10,000 queries
)

// Resolver returns the container ranges to serve DNS for, and a generation that changes with the sockets. The ranges
// are empty if there is no network or port 53 is taken.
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

// openResolver binds the sockets. Without them containers ask the host's resolvers themselves.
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
		steps = append(steps, unix.Bind(fd, &unix.SockaddrInet6{Port: resolverPort, Addr: address.As16()}))
	} else {
		steps = append(steps, unix.Bind(fd, &unix.SockaddrInet4{Port: resolverPort, Addr: address.As4()}))
	}

	if stream {
		steps = append(steps, unix.Listen(fd, resolverBacklog))
	} else {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, resolverBuffer) // refused in a user namespace
	}

	if err := errors.Join(steps...); err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("bind %s on %s: %w", netip.AddrPortFrom(address, resolverPort), bridge, err)
	}

	return os.NewFile(uintptr(fd), "resolver"), nil
}

// resolvers returns the name servers for a container's /etc/resolv.conf.
func (n *Network) resolvers() []netip.Addr {
	if ranges, _ := n.Resolver(); len(ranges) > 0 {
		var list []netip.Addr
		for _, prefix := range ranges {
			list = append(list, addressOf(prefix, 1))
		}
		return list
	}

	// Without the sockets, a container asks those of the host's name servers that it can reach.
	return slices.DeleteFunc(resolvconf.Load(resolvconf.Path).Servers, func(a netip.Addr) bool {
		return a.IsLoopback() || a.Zone() != ""
	})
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
		b.Rule(output, nft.ToAddr(dockerResolver), protocol, nft.ToPort(resolverPort), nft.Value(gateway.AsSlice()...), nft.DNAT(false, 0))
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
