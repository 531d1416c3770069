package datapath

import (
	"cmp"
	_ "embed"
	"encoding/binary"
	"fmt"
	"net/netip"
	"os"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
	"golang.org/x/sys/unix"
)

//go:embed lookup.bpf
var lookupObject []byte

type destination struct {
	Address [16]byte
	Port    uint64
}

type lookupRequest struct {
	Destination          destination
	IPv6                 uint64
	ToDestination, ToVIP [36]byte
}

// Lookup uses an sk_lookup program to reach processes that listen on a VIP, which is never a local address. It only
// affects TCP connections that the kernel would refuse. The program is detached when bpfd exits, and established
// connections do not need it. The zero value is ready to use.
type Lookup struct {
	programs *ebpf.Collection
	failure  error // of loading them
	link     *link.NetNsLink
	steered  map[netip.AddrPort]netip.Addr
}

// Steer maps local destinations to VIPs of the same family. Connections to a destination without a listener go to the
// socket that listens on that port of the VIP. Call Steer periodically to find new sockets.
func (l *Lookup) Steer(vips map[netip.AddrPort]netip.Addr) (err error) {
	if len(vips) == 0 {
		l.Close()
		return nil
	}
	if l.programs == nil && l.failure == nil {
		l.programs, l.failure = loadObject(lookupObject)
	}
	if l.failure != nil {
		return l.failure
	}
	for to, vip := range l.steered {
		if vips[to] != vip {
			_ = l.programs.Maps["listeners"].Delete(destination{to.Addr().As16(), uint64(to.Port())})
		}
	}
	l.steered = vips
	for to, vip := range vips {
		if failure := l.find(to, vip); failure != nil {
			err = cmp.Or(err, fmt.Errorf("use the listener on %s: %w", netip.AddrPortFrom(vip, to.Port()), failure))
		}
	}
	return err
}

// tuple returns a struct bpf_sock_tuple without a source.
func tuple(to netip.Addr, port uint16) (t [36]byte) {
	size := to.BitLen() / 8
	copy(t[size:], to.AsSlice())
	binary.BigEndian.PutUint16(t[2*size+2:], port)
	return t
}

func (l *Lookup) find(to netip.AddrPort, vip netip.Addr) error {
	err := l.programs.Maps["request"].Put(uint32(0), &lookupRequest{
		Destination: destination{to.Addr().As16(), uint64(to.Port())}, IPv6: uint64(vip.BitLen() / 128),
		ToDestination: tuple(to.Addr(), to.Port()), ToVIP: tuple(vip, to.Port()),
	})
	if err != nil {
		return err
	}
	switch result, err := l.programs.Programs["find_listener"].Run(&ebpf.RunOptions{Data: make([]byte, 64)}); {
	case err != nil || result == 0:
		return err
	case int32(result) > 0:
		return unix.Errno(result)
	case l.link != nil:
		return nil
	}
	namespace, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return err
	}
	defer namespace.Close()
	l.link, err = link.AttachNetNs(int(namespace.Fd()), l.programs.Programs["steer"])
	return err
}

// Close detaches and unloads the programs.
func (l *Lookup) Close() {
	if l.link != nil {
		l.link.Close()
	}
	if l.programs != nil {
		l.programs.Close()
	}
	*l = Lookup{}
}
