package cluster

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"

	"github.com/vishvananda/netlink"
)

// A Filter decides the fate of one Ethernet frame. It may keep or change the frame, and call forward at any time and
// any number of times. The two directions call it concurrently.
type Filter func(frame []byte, forward func([]byte))

// Intercept passes all frames to and from the cell through filter until stop is called. Unlike netem, it needs only
// the kernel's TAP driver:
//
//	cell - port - bridge - inner TAP = filter = outer TAP - switch
func (c *Cell) Intercept(filter Filter) (stop func() error, err error) {
	name := port(c.number)
	tap := func(suffix string) *netlink.Tuntap {
		return &netlink.Tuntap{Name: name + suffix, TxQLen: -1, Queues: 1,
			Mode: netlink.TUNTAP_MODE_TAP, Flags: netlink.TUNTAP_NO_PI, NonPersist: true}
	}

	inner, outer := tap("in"), tap("out")
	bridge := &netlink.Bridge{Name: name + "bridge"}
	cable := &netlink.Veth{Name: name}
	var hub netlink.Link

	err = c.cluster.Outside(func() error {
		hub, err = netlink.LinkByName(bridgeName)
		if err != nil {
			return err
		}

		for _, link := range []netlink.Link{inner, outer, bridge} {
			if err == nil {
				err = netlink.LinkAdd(link)
			}
			if err == nil {
				err = netlink.LinkSetUp(link)
			}
		}

		// The new bridge must not answer ARP for the operator's address.
		return errors.Join(err, netlink.LinkSetARPOff(bridge), netlink.LinkSetMaster(outer, hub),
			netlink.LinkSetMaster(inner, bridge), netlink.LinkSetMaster(cable, bridge))
	})
	if err != nil {
		return nil, fmt.Errorf("intercept the link of %s: %w", c.Name, err)
	}

	pump := func(from, to *os.File) {
		buffer := make([]byte, 1<<16)
		for {
			n, err := from.Read(buffer)
			if err != nil {
				return
			}
			filter(slices.Clone(buffer[:n]), func(frame []byte) { _, _ = to.Write(frame) }) // a link may drop frames
		}
	}

	var pumps sync.WaitGroup
	pumps.Go(func() { pump(inner.Fds[0], outer.Fds[0]) })
	pumps.Go(func() { pump(outer.Fds[0], inner.Fds[0]) })

	return sync.OnceValue(func() error {
		defer pumps.Wait()
		err := c.cluster.Outside(func() error {
			return errors.Join(netlink.LinkSetMaster(cable, hub), netlink.LinkDel(bridge))
		})
		return errors.Join(err, outer.Fds[0].Close(), inner.Fds[0].Close())
	}), nil
}
