package cluster

import (
	"errors"
	"fmt"
	"net/netip"
	"strconv"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// PublicLink is the name of each host's public interface; see Options.Public.
const PublicLink = "public0"

const publicBridge = "public"

// publicAddresses returns the addresses of a host on the public segment, from the ranges reserved for documentation.
func publicAddresses(number byte) (ipv4, ipv6 netip.Addr) {
	return host(internet.Addr(), number), netip.AddrFrom16([16]byte{0x20, 0x01, 0x0d, 0xb8, 0, 1, 15: number})
}

// PublicOperator returns the operator's addresses on the public segment. They are the hosts' default gateways.
func (c *Cluster) PublicOperator() (ipv4, ipv6 netip.Addr) { return publicAddresses(switchHost) }

// Public returns the addresses of the cell's public interface, which exists only with Options.Public.
func (c *Cell) Public() (ipv4, ipv6 netip.Addr) { return publicAddresses(byte(c.number + 1)) }

func publicPort(i int) string { return "public" + strconv.Itoa(i+1) }

// SetPublicLink connects or disconnects only the cell's public interface.
func (c *Cell) SetPublicLink(up bool) error {
	b, ok := c.cluster.network.(*bridged)
	if !ok || !b.public {
		return ErrNoLink
	}
	return switchLink(b.switchName(), publicPort(c.number), up)
}

// SetPrivateLink connects or disconnects only the interface that has the cell's Address.
func (c *Cell) SetPrivateLink(up bool) error {
	b, ok := c.cluster.network.(*bridged)
	if !ok {
		return ErrNoLink
	}
	return b.namespaces.setLink(c.number, up)
}

// setLink connects or disconnects all interfaces of cell i.
func (b *bridged) setLink(i int, up bool) error {
	err := b.namespaces.setLink(i, up)
	if err == nil && b.public {
		err = switchLink(b.switchName(), publicPort(i), up)
	}
	return err
}

// addPublicSegment gives each cell a second interface, which has its default routes.
func (b *bridged) addPublicSegment(cells int) error {
	hub, err := openNamespace(b.switchName())
	if err != nil {
		return err
	}
	defer hub.close()

	mac := []byte{2, 0, 0, 0, 1, switchHost}
	bridge := &netlink.Bridge{Name: publicBridge, HardwareAddr: mac}
	if err := hub.LinkAdd(bridge); err != nil {
		return fmt.Errorf("create the public bridge: %w", err)
	}

	ipv4, ipv6 := publicAddresses(switchHost)
	err = errors.Join(hub.configure(bridge, netip.PrefixFrom(ipv4, 24)), hub.configure(bridge, netip.PrefixFrom(ipv6, 64)))
	for i := 0; i < cells && err == nil; i++ {
		err = b.attachPublic(hub, bridge, i)
	}

	b.public = true
	return err
}

func (b *bridged) attachPublic(hub *namespace, bridge netlink.Link, i int) error {
	cell, err := openNamespace(b.cellName(i))
	if err != nil {
		return err
	}
	defer cell.close()

	ipv4, ipv6 := publicAddresses(byte(i + 1))
	if err := attach(hub, bridge, cell, PublicLink, publicPort(i), netip.PrefixFrom(ipv4, 24)); err != nil {
		return err
	}

	link, err := cell.LinkByName(PublicLink)
	if err != nil {
		return err
	}

	gateway4, gateway6 := publicAddresses(switchHost)
	return errors.Join(cell.configure(link, netip.PrefixFrom(ipv6, 64)), defaultRoute(cell, gateway4),
		cell.RouteAdd(&netlink.Route{Family: unix.AF_INET6, LinkIndex: link.Attrs().Index, Gw: gateway6.AsSlice()}))
}
