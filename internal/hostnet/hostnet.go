// Package hostnet owns the network settings that affect the whole host: IP forwarding, the firewall rules that keep the
// host from becoming a router, and the routing rules that make translated connections follow the host's source routing.
//
// runnerd and bpfd each run a Keeper. The two need no coordination, because the desired state is a function of the
// kernel's state. In particular, Colloid turns a switch on by writing 2, which the kernel treats like 1. It thus knows
// which switches are its own to guard and to turn off again, and notices when another program takes one over.
//
// The package needs CAP_NET_ADMIN, and acts on the network namespace of the calling thread.
package hostnet

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"

	"colloid.net/internal/hostnet/nft"
	"colloid.net/internal/hostnet/sysctl"
	"colloid.net/internal/notice"
	"colloid.net/ipc/clusternet"
)

const tableName = "colloid-host"

// scanInterval is how often the host's interfaces and routing rules are read.
const scanInterval = 5 * time.Second

// Values of a switch.
const (
	off        = "0"
	onByOthers = "1"
	onByUs     = "2"
)

// Forwarding selects the IP versions that the host must forward.
type Forwarding struct{ IPv4, IPv6 bool }

// Keeper maintains the settings for one daemon. The zero value is ready to use. It is not safe for concurrent use.
type Keeper struct {
	switches  [2]string // as the last call left them, in the order of families
	installed nft.Installed
	scanned   time.Time
}

// Rescan makes the next Ensure read the host's interfaces. Call it after adding one.
func (k *Keeper) Rescan() { k.scanned = time.Time{} }

// Ensure turns forwarding on as needed and installs or repairs the rules. It posts to notices if another program had
// turned forwarding off. While the daemon has an interface, call it every few seconds and within a second of any
// [Changes]. Call Release afterwards.
func (k *Keeper) Ensure(needed Forwarding, notices *notice.Board) error {
	var current, desired [2]string
	for i, isNeeded := range []bool{needed.IPv4, needed.IPv6} {
		current[i] = sysctl.Get(families[i].forwarding)
		desired[i] = current[i]
		if isNeeded && current[i] == off {
			desired[i] = onByUs
		}
	}

	lost, err := k.installed.Lost()
	if err != nil {
		return err
	}
	if lost {
		k.installed = nil
	}

	isUnchanged := current == desired && current == k.switches
	if isUnchanged && !lost && time.Since(k.scanned) < scanInterval {
		return nil
	}

	k.Rescan() // in case of failure
	h, err := scanHost()
	if err != nil {
		return err
	}

	// The rules come first, so that no packet is forwarded without them.
	k.installed, err = h.rules(desired).Commit(k.installed)
	if err != nil {
		return fmt.Errorf("install nftables table %s: %w", tableName, err)
	}

	for i, f := range families {
		if current[i] == desired[i] {
			continue
		}
		if err := h.enable(f); err != nil {
			return err
		}
		if k.switches[i] == onByUs || k.switches[i] == onByOthers {
			notices.Post("another program turned IP forwarding off, and Colloid has turned it on again for its own traffic only",
				"Remove net.ipv4.ip_forward=0 and net.ipv6.conf.all.forwarding=0 from /etc/sysctl.conf and /etc/sysctl.d.")
		}
	}

	k.switches = desired
	if err := errors.Join(h.enableOwnInterfaces(), h.syncRoutingRules()); err != nil {
		return err
	}

	k.scanned = time.Now()
	return nil
}

// Release restores the host's settings, unless Colloid still has an interface. Call it after removing one.
func (k *Keeper) Release() error {
	*k = Keeper{}
	h, err := scanHost()
	if err != nil || len(h.own) > 0 {
		return err
	}

	for _, f := range families {
		if sysctl.Get(f.forwarding) == onByUs {
			if err := h.setForwarding(f, off); err != nil {
				return err // and keep the rules
			}
		}
	}

	return errors.Join(h.syncRoutingRules(), nft.RemoveTable(nftables.TableFamilyINet, tableName))
}

// family holds the sysctls of one IP version.
type family struct {
	ipv6       bool
	netlink    int
	forwarding string
	// perInterface is the format of the switch with which an administrator lets one interface forward.
	perInterface string
}

var families = [2]family{
	{false, netlink.FAMILY_V4, "ipv4/ip_forward", "ipv4/conf/%s/forwarding"},
	{true, netlink.FAMILY_V6, "ipv6/conf/all/forwarding", "ipv6/conf/%s/force_forwarding"},
}

// host is a snapshot of the kernel's state.
type host struct {
	own, others []netlink.Link // without the ports of bridges, which do not route
	guests      []string       // see findGuestBridges
	routing     sourceRouting
}

func scanHost() (*host, error) {
	links, err := consistent(netlink.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list the host's interfaces: %w", err)
	}

	h := new(host)
	bridges := map[int]bool{}
	for _, link := range links {
		bridges[link.Attrs().Index] = link.Type() == "bridge"
	}

	for _, link := range links {
		a := link.Attrs()
		isOwnBridge := bridges[a.Index] && bytes.HasPrefix(a.HardwareAddr, []byte(clusternet.BridgeMAC))
		switch {
		case isOwnBridge || a.Name == clusternet.Device || a.Name == clusternet.VIPDevice:
			h.own = append(h.own, link)
		case !bridges[a.MasterIndex]:
			h.others = append(h.others, link)
		}
	}

	return h, errors.Join(h.findGuestBridges(links), h.scanRouting())
}

// consistent repeats a netlink dump that a concurrent change has interrupted.
func consistent[T any](dump func() (T, error)) (result T, err error) {
	for range 10 {
		result, err = dump()
		if !errors.Is(err, netlink.ErrDumpInterrupted) {
			break
		}
	}
	return result, err
}

// routers returns the interfaces on which an administrator has enabled forwarding individually.
func (h *host) routers(f family) (names []string) {
	for _, link := range h.others {
		if name := link.Attrs().Name; sysctl.Get(fmt.Sprintf(f.perInterface, name)) == onByOthers {
			names = append(names, name)
		}
	}
	return names
}

// setForwarding changes the global switch, which overwrites those of the interfaces, and restores the administrator's.
func (h *host) setForwarding(f family, value string) error {
	settings := []string{f.forwarding + "=" + value}
	for _, name := range h.routers(f) {
		settings = append(settings, fmt.Sprintf(f.perInterface, name)+"="+onByOthers)
	}
	return sysctl.Set(settings...)
}

func (h *host) enable(f family) error {
	if f.ipv6 {
		// A forwarding host ignores router advertisements by default, and would lose its address. Without forwarding, the
		// two values mean the same, so there is nothing to restore.
		for _, name := range append(names(h.others), "default") {
			if path := "ipv6/conf/" + name + "/accept_ra"; sysctl.Get(path) == "1" {
				if err := sysctl.Set(path + "=2"); err != nil {
					return err
				}
			}
		}
	}

	return h.setForwarding(f, onByUs)
}

// enableOwnInterfaces covers hosts on which new interfaces do not inherit the global switch.
func (h *host) enableOwnInterfaces() error {
	f := families[0]
	for _, name := range names(h.own) {
		if path := fmt.Sprintf(f.perInterface, name); sysctl.Get(path) == off && sysctl.Get(f.forwarding) != off {
			if err := sysctl.Set(path + "=" + onByUs); err != nil {
				return err
			}
		}
	}

	return nil
}

func names(links []netlink.Link) (list []string) {
	for _, link := range links {
		list = append(list, link.Attrs().Name)
	}
	return list
}

// ownPrefix begins the names of Colloid's interfaces, except for a bridge that host policy has named otherwise.
const ownPrefix = "colloid"

// matchOwn returns the alternatives that together match Colloid's interfaces. match is nft.Input or nft.Output.
func (h *host) matchOwn(match func(name string) nft.Expr) []nft.Expr {
	list := []nft.Expr{match(ownPrefix + "*")}
	for _, name := range names(h.own) {
		if !strings.HasPrefix(name, ownPrefix) {
			list = append(list, match(name))
		}
	}
	return list
}

// findGuestBridges finds the bridges of other programs' containers and VMs: those that have only virtual ports and lead
// to no gateway.
func (h *host) findGuestBridges(links []netlink.Link) error {
	isUplink := map[int]bool{}
	for _, link := range links {
		if kind := link.Type(); kind != "veth" && kind != "tuntap" && kind != "tun" {
			isUplink[link.Attrs().MasterIndex] = true
		}
	}

	isGuests := func(link netlink.Link) bool { return link.Type() == "bridge" && !isUplink[link.Attrs().Index] }
	if !slices.ContainsFunc(h.others, isGuests) {
		return nil
	}

	routes, err := consistent(func() ([]netlink.Route, error) { return netlink.RouteList(nil, netlink.FAMILY_ALL) })
	if err != nil {
		return fmt.Errorf("list the host's routes: %w", err)
	}

	for _, route := range routes {
		isUplink[route.LinkIndex] = isUplink[route.LinkIndex] || route.Gw != nil
	}

	for _, link := range h.others {
		if isGuests(link) {
			h.guests = append(h.guests, link.Attrs().Name)
		}
	}

	return nil
}

// protectGuests keeps containers from the unpublished ports of other programs' containers and VMs, which the firewall
// rule that lets Colloid's traffic through would otherwise open.
func (h *host) protectGuests(b *nft.Batch, forward *nftables.Chain, fromOwn nft.Expr) {
	const dockerPrefix = "br-" // protects a new Docker network before the next scan
	for _, name := range names(h.others) {
		if strings.HasPrefix(name, dockerPrefix) && !slices.Contains(h.guests, name) {
			b.Rule(forward, fromOwn, nft.Output(name), nft.Accept)
		}
	}

	for _, name := range append([]string{dockerPrefix + "*"}, h.guests...) {
		b.Rule(forward, fromOwn, nft.Output(name), nft.New, nft.Not(nft.Translated), nft.Drop)
	}
}

// rules builds the table for the given values of the forwarding switches.
func (h *host) rules(switches [2]string) *nft.Batch {
	b := nft.NewBatch()
	table := b.Table(nftables.TableFamilyINet, tableName)

	// Like Colloid's other chains, this one precedes other firewalls, so that bpfd can tell their drops from these.
	forward := b.Chain(table, "forward", nftables.ChainTypeFilter, nftables.ChainHookForward, -10)
	for _, fromOwn := range h.matchOwn(nft.Input) {
		h.protectGuests(b, forward, fromOwn)
		b.Rule(forward, fromOwn, nft.Accept)
	}

	for _, toOwn := range h.matchOwn(nft.Output) {
		b.Rule(forward, toOwn, nft.Accept)
	}

	for _, link := range h.others {
		// With br_netfilter, the frames that a bridge switches pass this hook too.
		if name := link.Attrs().Name; link.Type() == "bridge" {
			b.Rule(forward, nft.Input(name), nft.Output(name), nft.Accept)
		}
	}

	for i, f := range families {
		if switches[i] != onByUs {
			continue
		}
		for _, name := range h.routers(f) {
			b.Rule(forward, nft.Family(f.ipv6), nft.Input(name), nft.Accept)
		}
		b.Rule(forward, nft.Family(f.ipv6), nft.Drop)
	}

	h.routing.markConnections(b, table)
	return b
}
