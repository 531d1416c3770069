package gwd

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"colloid.net/gwd/neighbor"
)

// uplink is an interface named in the policy.
type uplink struct {
	addresses []netip.Prefix
	socket    *neighbor.Socket // nil if err is set
	err       error
}

// scan reads the state of the interfaces, and opens or closes their sockets.
func (d *Daemon) scan() {
	names := d.policy.Policy().Interfaces
	for name, u := range d.uplinks {
		if !slices.Contains(names, name) {
			u.socket.Close()
			delete(d.uplinks, name)
		}
	}

	for _, name := range names {
		u := d.uplinks[name]
		if err := u.refresh(name, d.receive); err != nil {
			u.socket.Close()
			u.socket, u.err = nil, fmt.Errorf("interface %s: %w", name, err)
		}
		d.uplinks[name] = u
	}
}

func (u *uplink) refresh(name string, receive func(*neighbor.Socket, neighbor.Message)) error {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return err
	}

	if list, err := netlink.AddrList(link, netlink.FAMILY_ALL); err == nil { // a concurrent change interrupts the dump
		u.addresses = nil
		for _, a := range list {
			address, _ := netip.AddrFromSlice(a.IP)
			bits, _ := a.Mask.Size()
			u.addresses = append(u.addresses, netip.PrefixFrom(address.Unmap(), bits))
		}
	}

	switch a := link.Attrs(); {
	case a.RawFlags&unix.IFF_LOWER_UP == 0:
		return errors.New("no carrier")
	case len(a.HardwareAddr) != len(neighbor.MAC{}):
		return errors.New("not Ethernet")
	case u.socket == nil || u.socket.Index != a.Index || u.socket.MAC != neighbor.MAC(a.HardwareAddr):
		u.socket.Close()
		u.socket, u.err = neighbor.Listen(a.Index, neighbor.MAC(a.HardwareAddr), receive)
	}

	return u.err
}

// segment returns the socket for the subnet that contains a VIP, and the host's own address there.
func (d *Daemon) segment(vip netip.Addr) (*neighbor.Socket, netip.Addr, error) {
	err := errors.New("no interface in gwd.policy is on its subnet")
	for _, name := range d.policy.Policy().Interfaces {
		u := d.uplinks[name]
		if u.err != nil {
			err = u.err
		} else if i := slices.IndexFunc(u.addresses, func(p netip.Prefix) bool { return p.Contains(vip) }); i >= 0 {
			return u.socket, u.addresses[i].Addr(), nil
		}
	}

	return nil, netip.Addr{}, err
}

// reserved reports whether a is an uplink's own, network or broadcast address.
func (d *Daemon) reserved(a netip.Addr) bool {
	for _, u := range d.uplinks {
		for _, p := range u.addresses {
			isNetwork := a == p.Masked().Addr()
			isBroadcast := a.Is4() && p.Contains(a) && !p.Contains(a.Next())
			if a == p.Addr() || isNetwork || isBroadcast {
				return true
			}
		}
	}

	return false
}
