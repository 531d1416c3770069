package podnet

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"colloid.net/internal/hostnet/nft"
	"colloid.net/internal/workload"
)

// Many servers listen on 0.0.0.0 only. In the container's namespace, a rule therefore diverts each IPv6 connection for
// which the server has no socket to a relay. That covers published ports, VIPs and service addresses alike, and a server
// that does listen on IPv6 still sees its clients' addresses.
const (
	fallbackTable = "colloid"
	fallbackPort  = 1 // no server in use has it, and it is never an ephemeral port
)

// startFallback installs the rules for the given ports of a container, and opens the relay's sockets.
func (n *Network) startFallback(name string, ports []workload.Port) {
	isTaken := slices.ContainsFunc(ports, func(p workload.Port) bool { return p.Container == fallbackPort })
	if !n.ipv6 || len(ports) == 0 || isTaken {
		return
	}

	s, own := n.socketsOf(name), addressOf(n.pool.ipv6, n.pool.leases[name].number)
	n.reportFallback(inNamespace(n.namespacePath(name), func() error {
		if err := s.openFallback(own); err != nil {
			return err
		}
		_, err := fallbackRules(own, ports).Commit(nil)
		return err
	}))
}

// resumeFallback opens the relay's sockets if an earlier runnerd has installed the rules.
func (n *Network) resumeFallback(name string) {
	s, own := n.socketsOf(name), addressOf(n.pool.ipv6, n.pool.leases[name].number)
	s.closeFallback()
	var err error

	// The namespace is missing after a reboot, and then the container is started again.
	_ = inNamespace(n.namespacePath(name), func() error {
		if tables, _ := new(nftables.Conn).ListTablesOfFamily(nftables.TableFamilyIPv6); len(tables) > 0 {
			err = s.openFallback(own)
		}
		return nil
	})

	n.reportFallback(err)
}

// reportFallback only warns, because the container is of use without the relay.
func (n *Network) reportFallback(err error) {
	if err != nil {
		n.options.Notices.Post("IPv6 clients cannot reach servers that listen on IPv4 only: "+err.Error(),
			"Load the kernel module nft_socket on that host, or make the servers listen on IPv6 too.")
	}
}

func (s *sockets) openFallback(own netip.Addr) error {
	address := netip.AddrPortFrom(own, fallbackPort).String()
	streams, err := s.listen(net.ListenConfig{}, "tcp", address, originalPort)
	if err != nil {
		return err
	}

	s.fallback = append(s.fallback, streams)
	datagrams, err := s.listen(net.ListenConfig{Control: setOption(unix.SO_RCVMARK, 1)}, "udp", address, originalPort)
	if errors.Is(err, unix.ENOPROTOOPT) {
		return nil // before Linux 5.19, only TCP is relayed; doctor reports that
	}
	if err != nil {
		return err
	}

	s.fallback = append(s.fallback, datagrams)
	return nil
}

func (s *sockets) closeFallback() {
	for _, socket := range s.fallback {
		socket.Close()
	}
	s.fallback = nil
}

func fallbackRules(own netip.Addr, ports []workload.Port) *nft.Batch {
	b := nft.NewBatch()
	table := b.Table(nftables.TableFamilyIPv6, fallbackTable)
	var keys []nftables.SetElement
	for _, port := range ports {
		keys = append(keys, nftables.SetElement{Key: nft.ServiceKey(port.Container, port.Protocol == workload.UDP)})
	}

	offered := nft.In(b.Set(table, "offered", keys, nil, nftables.TypeInetProto, nftables.TypeInetService))
	hasSocket := nft.Expr{&expr.Socket{Key: expr.SocketKeyTransparent, Register: 1}} // the load fails without one
	divert := b.Chain(table, "divert", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, -100)
	b.Rule(divert, hasSocket, nft.Accept)
	b.Rule(divert, nft.Service, offered, nft.Value(own.AsSlice()...),
		nft.Expr{&expr.Immediate{Register: nft.AfterAddress(true), Data: nft.Port(fallbackPort)}},
		nft.DNAT(true, nft.AfterAddress(true)))

	// UDP has no SO_ORIGINAL_DST, so the mark carries the port.
	note := b.Chain(table, "note_port", nftables.ChainTypeFilter, nftables.ChainHookInput, 0)
	b.Rule(note, nft.UDP, nft.ToPort(fallbackPort), nft.Expr{&expr.Ct{Key: expr.CtKeyPROTODST, Register: 1}}, nft.SetMark)
	return b
}

// originalPort returns the port to which a client sent a diverted connection, or a datagram with this control message.
// It returns 0 if that is unknown.
func originalPort(conn *net.TCPConn, control []byte) uint16 {
	if conn == nil {
		messages, err := unix.ParseSocketControlMessage(control)
		if err != nil || len(messages) != 1 || len(messages[0].Data) < 2 {
			return 0
		}
		return binary.BigEndian.Uint16(messages[0].Data)
	}

	raw, err := conn.SyscallConn()
	if err != nil {
		return 0
	}

	var original *unix.IPv6MTUInfo // it begins with the sockaddr_in6 that the option returns
	controlErr := raw.Control(func(fd uintptr) {
		original, err = unix.GetsockoptIPv6MTUInfo(int(fd), unix.IPPROTO_IPV6, unix.SO_ORIGINAL_DST)
	})
	if errors.Join(controlErr, err) != nil {
		return 0
	}

	return binary.BigEndian.Uint16(binary.NativeEndian.AppendUint16(nil, original.Addr.Port))
}
