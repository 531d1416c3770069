package cluster

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"time"
)

// Layout spreads hosts over several sites. The zero value is one LAN.
//
// The laptop is next to every host, even behind a NAT, so neither the upload of packages nor a test's clients pay for
// the distance. Only IPv4 passes between sites.
type Layout struct {
	// Sites take the hosts in order. The hosts that remain share one more public site, which is near all others.
	Sites []Site
	// Links describe the paths between sites. A path without one adds no delay and loses nothing.
	Links []Link
}

// Site is a LAN.
type Site struct {
	Hosts int
	// NAT gives the hosts private addresses behind one port-restricted NAT without hairpinning, like a home router.
	// Otherwise each has a public address.
	NAT bool
}

// Link is the path between two sites. Both directions are alike and independent.
type Link struct {
	Sites       [2]int // indexes in Layout.Sites
	RoundTrip   time.Duration
	LossPercent float64 // of the packets in each direction; 100 separates the sites
	Megabits    float64 // per second; 0 is unlimited
}

// Layouts are the common ways to place three hosts that are not on one LAN.
var Layouts = map[string]Layout{
	// Two hosts behind one NAT, and a rented one.
	"home": {
		Sites: []Site{{Hosts: 2, NAT: true}, {Hosts: 1}},
		Links: []Link{{Sites: [2]int{0, 1}, RoundTrip: 30 * time.Millisecond}},
	},
	// One host in each of three cities.
	"cities": {
		Sites: []Site{{Hosts: 1}, {Hosts: 1}, {Hosts: 1}},
		Links: []Link{
			{Sites: [2]int{0, 1}, RoundTrip: 25 * time.Millisecond, LossPercent: 0.5},
			{Sites: [2]int{0, 2}, RoundTrip: 25 * time.Millisecond, LossPercent: 0.5},
			{Sites: [2]int{1, 2}, RoundTrip: 25 * time.Millisecond, LossPercent: 0.5},
		},
	},
	// Two hosts side by side, and one on another continent.
	"overseas": {
		Sites: []Site{{Hosts: 2}, {Hosts: 1}},
		Links: []Link{{Sites: [2]int{0, 1}, RoundTrip: 100 * time.Millisecond, Megabits: 20}},
	},
}

// LayoutNames returns the names that FindLayout accepts.
func LayoutNames() []string { return append([]string{"lan"}, slices.Sorted(maps.Keys(Layouts))...) }

// FindLayout returns one of Layouts, or the zero Layout for "lan".
func FindLayout(name string) (Layout, error) {
	if !slices.Contains(LayoutNames(), name) {
		return Layout{}, fmt.Errorf("unknown layout %q: choose from %s", name, strings.Join(LayoutNames(), ", "))
	}
	return Layouts[name], nil
}

// Each site has an equal part of the simulated internet. Its router takes the last usable address.
const (
	maxSites      = 8
	siteBits      = 27
	siteAddresses = 1 << (32 - siteBits)
	siteRouter    = siteAddresses - 2
)

func (l Layout) check(hosts int) error {
	if len(l.Sites) > 0 && (len(l.Sites) >= maxSites || hosts >= siteRouter) {
		return fmt.Errorf("a layout has room for %d sites and %d hosts", maxSites-1, siteRouter-1)
	}

	for _, link := range l.Links {
		if min(link.Sites[0], link.Sites[1]) < 0 || max(link.Sites[0], link.Sites[1]) >= len(l.Sites) {
			return errors.New("a link of the layout leads to an unknown site")
		}
	}

	return nil
}

// siteOf returns the site of a host. Both are counted from 0.
func (l Layout) siteOf(host int) int {
	for i, site := range l.Sites {
		if host < site.Hosts {
			return i
		}
		host -= site.Hosts
	}

	return len(l.Sites)
}

func (l Layout) hasNAT(site int) bool { return site < len(l.Sites) && l.Sites[site].NAT }

// address returns the address with the given number on a site's LAN.
func (l Layout) address(site, number int) netip.Prefix {
	if l.hasNAT(site) {
		return netip.PrefixFrom(netip.AddrFrom4([4]byte{192, 168, byte(site), byte(number)}), 24)
	}
	return netip.PrefixFrom(publicAddress(site, number), siteBits)
}

func publicAddress(site, number int) netip.Addr {
	return host(internet.Addr(), byte(site*siteAddresses+number))
}

func siteBridge(site int) string { return fmt.Sprint("site", site) }

// The switch's namespace is the router of every site. It sends what it forwards to the device wan, which returns it
// after the link's delay. A packet thus passes twice, and a NAT must track it only on the pass that touches its site.
const (
	routerScript = `echo 1 >/proc/sys/net/ipv4/ip_forward
		ip tuntap add wan mode tun
		ip link set wan txqueuelen 8192 up
		for device in all wan; do echo 0 >/proc/sys/net/ipv4/conf/$device/rp_filter; done
		ip route add default dev wan table 1
		nft 'add table ip sites
			add chain ip sites track { type filter hook prerouting priority raw; }
			add rule ip sites track notrack
			add chain ip sites translate { type nat hook postrouting priority srcnat; }'
	`
	siteScript = `ip link add %[1]s address 02:00:00:00:00:fe type bridge
		ip link set %[1]s up
		ip address add %[2]s dev %[1]s
		echo 0 >/proc/sys/net/ipv4/conf/%[1]s/rp_filter
		ip rule add iif %[1]s table 1
	`
	natScript = `ip route add blackhole %[2]s
		nft 'insert rule ip sites track iifname %[1]s accept
			insert rule ip sites track iifname wan ip daddr %[2]s accept
			add rule ip sites translate oifname wan ip saddr %[3]s snat to %[2]s'
	`
)

// createSites adds the layout's LANs, routers and links to the switch.
func (s *Hosts) createSites() error {
	layout := s.record.Options.Layout
	if len(layout.Sites) == 0 {
		return nil
	}

	script := []byte(routerScript)
	for site := range len(layout.Sites) + 1 {
		router := layout.address(site, siteRouter)
		script = fmt.Appendf(script, siteScript, siteBridge(site), router)
		if layout.hasNAT(site) {
			script = fmt.Appendf(script, natScript, siteBridge(site), publicAddress(site, siteRouter), router.Masked())
		}
	}

	create := exec.Command("sh", "-euc", string(script))
	if err := s.AtOperator(func() error { return runQuietly("create the sites", create) }); err != nil {
		return err
	}

	return s.startLinks()
}

// hostPort is where a host is plugged in.
type hostPort struct {
	bridge  string
	address netip.Prefix
	gateway netip.Addr
}

func (s *Hosts) portOf(index int) hostPort {
	layout := s.record.Options.Layout
	if len(layout.Sites) == 0 {
		return hostPort{bridgeName, netip.PrefixFrom(s.network.address(index), 24), s.Operator()}
	}

	site := layout.siteOf(index)
	return hostPort{siteBridge(site), layout.address(site, index+1), layout.address(site, siteRouter).Addr()}
}
