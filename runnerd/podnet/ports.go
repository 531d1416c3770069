package podnet

import (
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"syscall"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"colloid.net/internal/workload"
)

// sockets holds what runnerd listens on for one container.
type sockets struct {
	relay
	// published has a socket of the host for each published port, which keeps other programs from binding it. Only ports
	// that have one are translated. The sockets themselves get just the clients that the kernel cannot forward, such as
	// those of [::1].
	published map[workload.Port]*heldPort
	fallback  []io.Closer // in the container's namespace; see fallback.go
}

func (n *Network) socketsOf(name string) *sockets {
	s := n.sockets[name]
	if s == nil {
		s = &sockets{published: map[workload.Port]*heldPort{}}
		s.quotas = n.relayed
		s.onLimit = func(container netip.Addr, limit string) {
			n.postLimit(container, limit, "make the server listen on IPv6 too")
		}
		n.sockets[name] = s
	}

	address := addressOf(n.pool.ipv4, n.pool.leases[name].number)
	s.address.Store(&address)
	return s
}

// stopListening makes the published ports of a container refuse clients. They stay bound.
func (n *Network) stopListening(name string) {
	if s := n.sockets[name]; s != nil {
		for _, socket := range s.published {
			socket.stopListening()
		}
	}
}

func (n *Network) closeSockets(name string) {
	if s := n.sockets[name]; s != nil {
		s.closeFallback()
		for _, socket := range s.published {
			socket.close()
		}
		delete(n.sockets, name)
	}
}

// holdPorts binds the ports of a lease that are not bound yet, and returns those. It returns the first failure too.
func (n *Network) holdPorts(name string) (added []workload.Port, failure error) {
	s, ports := n.socketsOf(name), n.pool.ownPorts(n.pool.leases[name].ports)
	for port, socket := range s.published {
		if !slices.Contains(ports, port) {
			socket.close()
			delete(s.published, port)
		}
	}

	for _, port := range ports {
		if s.published[port] != nil {
			continue
		}

		socket, err := s.hold(port, port.Container)
		if err == nil {
			s.published[port] = socket
			added = append(added, port)
		} else if failure == nil {
			failure = err
		}
	}

	return added, failure
}

// holdMissingPorts publishes the ports that were in use, once they are free.
func (n *Network) holdMissingPorts() error {
	var failures []error
	for name, l := range n.pool.leases {
		if len(n.socketsOf(name).published) == len(n.pool.ownPorts(l.ports)) {
			continue
		}
		added, err := n.holdPorts(name)
		if len(added) > 0 {
			err = errors.Join(err, n.applyRules(), n.forgetFlows(added))
		}
		failures = append(failures, err)
	}

	if added := n.holdClusterPorts(); len(added) > 0 {
		failures = append(failures, n.applyRules(), n.forgetFlows(added))
	}

	return errors.Join(failures...)
}

// setOption returns a net.ListenConfig.Control that sets a socket option.
func setOption(option, value int) func(string, string, syscall.RawConn) error {
	return func(_, _ string, raw syscall.RawConn) error {
		var optionErr error
		err := raw.Control(func(fd uintptr) { optionErr = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, option, value) })
		return errors.Join(err, optionErr)
	}
}

// hostFlows matches the UDP flows to some ports of the host.
type hostFlows struct {
	ports     map[uint16]bool
	addresses []netip.Addr
}

func (h hostFlows) MatchConntrackFlow(flow *netlink.ConntrackFlow) bool {
	if flow.Forward.Protocol != unix.IPPROTO_UDP || !h.ports[flow.Forward.DstPort] {
		return false
	}
	destination, _ := netip.AddrFromSlice(flow.Forward.DstIP)
	return destination.IsLoopback() || slices.Contains(h.addresses, destination.Unmap())
}

// forgetFlows deletes the tracked UDP flows to ports that were just published or withdrawn. A client that keeps sending
// from one socket would otherwise keep its old translation, or the lack of one, for ever.
func forgetFlows(ports []workload.Port) error {
	flows := hostFlows{ports: map[uint16]bool{}}
	for _, port := range ports {
		if port.Protocol == workload.UDP {
			flows.ports[port.Host] = true
		}
	}

	if len(flows.ports) == 0 {
		return nil
	}

	entries, _ := netlink.AddrList(nil, netlink.FAMILY_ALL) // an interrupted dump still has the stable addresses
	for _, entry := range entries {
		address, _ := netip.AddrFromSlice(entry.IP)
		flows.addresses = append(flows.addresses, address.Unmap())
	}

	for _, family := range []netlink.InetFamily{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		_, err := netlink.ConntrackDeleteFilters(netlink.ConntrackTable, family, flows)
		if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) && !errors.Is(err, unix.ENOENT) {
			return fmt.Errorf("delete the conntrack entries of published ports: %w", err)
		}
	}

	return nil
}
