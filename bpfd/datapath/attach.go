package datapath

import (
	"errors"
	"fmt"
	"net"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"colloid.net/internal/hostnet/sysctl"
	"colloid.net/ipc/clusternet"
)

// The VXLAN tunnel.
const (
	Device   = clusternet.VIPDevice
	Port     = 12424
	Overhead = 50 // bytes over IPv4; IPv6 takes 20 more
)

const filterPriority = 124

var hooks = map[uint32]string{netlink.HANDLE_MIN_INGRESS: "from_client", netlink.HANDLE_MIN_EGRESS: "to_client"}

// EnsureDevice creates the VXLAN interface if it is missing, and returns its index. It stays down until Attach.
func EnsureDevice() (int, error) {
	link, err := netlink.LinkByName(Device)
	if err != nil {
		attributes := netlink.NewLinkAttrs()
		// The kernel fragments the outer packet if it must.
		attributes.Name, attributes.MTU, attributes.HardwareAddr = Device, 65000, net.HardwareAddr{2, 0xc2, 0, 0, 0, 1}
		link = &netlink.Vxlan{LinkAttrs: attributes, FlowBased: true, Port: Port, UDP6ZeroCSumRx: true}
		if err := netlink.LinkAdd(link); err != nil {
			return 0, fmt.Errorf("create VXLAN interface: %w", err)
		}
	}

	// No route leads to this interface, so it needs loose reverse path filtering, which in turn needs an address.
	// udev and "sysctl --system" may reset the filter at any time.
	err = sysctl.Set("ipv4/conf/" + Device + "/rp_filter=2")
	if link.Attrs().Flags&net.FlagUp != 0 {
		return link.Attrs().Index, err
	}

	address := &netlink.Addr{IPNet: netlink.NewIPNet(net.IP{169, 254, 124, 24}), Scope: unix.RT_SCOPE_HOST}
	return link.Attrs().Index, errors.Join(err, netlink.AddrReplace(link, address), sysctl.Set("ipv6/conf/"+Device+"/addr_gen_mode=1"))
}

func filtersOf(link netlink.Link, hook uint32) (own []*netlink.BpfFilter) {
	filters, _ := netlink.FilterList(link, hook)
	for _, filter := range filters {
		if f, ok := filter.(*netlink.BpfFilter); ok && f.Name == Device {
			own = append(own, f)
		}
	}
	return own
}

// openTunnel brings the tunnel up, but not without the program that handles its packets.
func (d *Datapath) openTunnel(link netlink.Link) error {
	if err := d.attach(link, map[uint32]string{netlink.HANDLE_MIN_INGRESS: "from_tunnel"}); err != nil {
		return err
	}
	return netlink.LinkSetUp(link)
}

// Attach opens the tunnel and runs the programs on exactly these interfaces, atomically replacing earlier ones.
func (d *Datapath) Attach(interfaces []string) error {
	links, err := netlink.LinkList()
	if errors.Is(err, netlink.ErrDumpInterrupted) {
		err = nil // the next call covers any link that was missed
	}

	for _, link := range links {
		switch a := link.Attrs(); {
		case a.Name == Device:
			err = errors.Join(err, d.openTunnel(link))
		case slices.Contains(interfaces, a.Name) && a.EncapType == "ether":
			err = errors.Join(err, d.attach(link, hooks))
		default:
			err = errors.Join(err, detach(link))
		}
	}

	return err
}

func (d *Datapath) attach(link netlink.Link, programs map[uint32]string) error {
	index := link.Attrs().Index
	for hook, name := range programs {
		info, err := d.Programs[name].Info()
		if err != nil {
			return err
		}

		id, _ := info.ID()
		if slices.ContainsFunc(filtersOf(link, hook), func(f *netlink.BpfFilter) bool { return f.Id == int(id) }) {
			continue
		}

		// This keeps an existing clsact qdisc with its filters, and fails if the interface has an ingress qdisc.
		err = netlink.QdiscAdd(&netlink.Clsact{QdiscAttrs: netlink.QdiscAttrs{
			LinkIndex: index, Handle: netlink.MakeHandle(0xffff, 0), Parent: netlink.HANDLE_CLSACT,
		}})
		qdiscs, _ := netlink.QdiscList(link)
		if slices.ContainsFunc(qdiscs, func(q netlink.Qdisc) bool { return q.Type() == "clsact" }) {
			err = netlink.FilterReplace(&netlink.BpfFilter{
				FilterAttrs: netlink.FilterAttrs{
					LinkIndex: index, Parent: hook, Handle: 1, Priority: filterPriority, Protocol: unix.ETH_P_ALL,
				},
				Fd: d.Programs[name].FD(), Name: Device, DirectAction: true,
			})
		}

		if err != nil {
			return fmt.Errorf("attach to %s: %w", link.Attrs().Name, err)
		}
	}

	return nil
}

func detach(link netlink.Link) (err error) {
	for hook := range hooks {
		for _, filter := range filtersOf(link, hook) {
			err = errors.Join(err, netlink.FilterDel(filter))
		}
	}
	return err
}

// Remove detaches the programs of this or an earlier process, and deletes the VXLAN interface.
func Remove() error {
	device, err := netlink.LinkByName(Device)
	if err != nil {
		return nil // it exists whenever programs are attached
	}

	links, err := netlink.LinkList()
	for _, link := range links {
		err = errors.Join(err, detach(link))
	}

	if err != nil {
		return err
	}

	return netlink.LinkDel(device)
}
