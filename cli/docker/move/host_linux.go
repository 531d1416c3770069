package move

import (
	"net/netip"

	"github.com/prometheus/procfs"
)

// readSockets leaves out what it cannot read, because the host may lack IPv6.
func readSockets() (h sockets) {
	const tcpListen = 10

	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return h
	}
	if start, _ := proc.SysctlInts("net.ipv4.ip_unprivileged_port_start"); len(start) == 1 {
		h.unprivilegedStart = uint64(start[0])
	}

	tcp4, _ := proc.NetTCP()  //nolint:staticcheck // its successor needs the optional kernel module tcp_diag
	tcp6, _ := proc.NetTCP6() //nolint:staticcheck // likewise
	for _, s := range append(tcp4, tcp6...) {
		peer, _ := netip.AddrFromSlice(s.RemAddr) // it has 4 or 16 bytes
		h.all = append(h.all, socket{isTCP: true, isListening: s.St == tcpListen, port: s.LocalPort, peer: peer.Unmap(), inode: s.Inode})
	}

	udp4, _ := proc.NetUDP()
	udp6, _ := proc.NetUDP6()
	for _, s := range append(udp4, udp6...) {
		h.all = append(h.all, socket{isListening: s.RemPort == 0, port: s.LocalPort, inode: s.Inode})
	}
	return h
}
