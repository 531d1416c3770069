package cluster

import (
	"errors"
	"fmt"
	"net/netip"
	"os"

	"github.com/vishvananda/netlink"
)

// separate turns the cells' segment into a provider's network; see Options.Rented. The operator becomes the router.
func (b *bridged) separate(cells int) error {
	err := InNamespace(b.switchName(), func() error {
		const root = "/proc/sys/net/ipv4/"
		return errors.Join(os.WriteFile(root+"ip_forward", []byte("1"), 0),
			os.WriteFile(root+"conf/all/send_redirects", []byte("0"), 0),
			os.WriteFile(root+"conf/"+bridgeName+"/send_redirects", []byte("0"), 0))
	})
	if err != nil {
		return err
	}

	hub, err := openNamespace(b.switchName())
	if err != nil {
		return err
	}
	defer hub.close()

	for i := range cells {
		link, err := hub.LinkByName(port(i))
		if err == nil {
			err = errors.Join(hub.LinkSetIsolated(link, true), b.routeThroughOperator(i))
		}
		if err != nil {
			return fmt.Errorf("separate %s: %w", b.cellName(i), err)
		}
	}

	return nil
}

func (b *bridged) routeThroughOperator(i int) error {
	cell, err := openNamespace(b.cellName(i))
	if err != nil {
		return err
	}
	defer cell.close()

	link, err := cell.LinkByName(cellLink)
	if err != nil {
		return err
	}

	shared, err := netlink.ParseAddr(b.prefix(b.address(i)).String())
	if err != nil {
		return err
	}

	route := &netlink.Route{LinkIndex: link.Attrs().Index, Gw: b.operator().AsSlice(), Flags: int(netlink.FLAG_ONLINK)}
	if err := cell.AddrDel(link, shared); err != nil {
		return err
	}
	if err := cell.configure(link, netip.PrefixFrom(b.address(i), 32)); err != nil {
		return err
	}
	return cell.RouteAdd(route)
}
