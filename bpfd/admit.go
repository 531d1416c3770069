package bpfd

import (
	"fmt"
	"math"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"colloid.net/bpfd/policy"
	"colloid.net/bpfd/tunnel"
	"colloid.net/internal/workload"
	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
)

type refusal struct{ action, reason string }

// admission checks one configuration from meshd against host policy. It is the trust boundary: the packages that
// program the kernel see only its result.
type admission struct {
	policy.Policy
	frozen   bool // the policy file is unusable, so only entries of previous are admitted
	previous *bpfpb.Network
	underlay tunnel.Underlay
	ownKey   []byte
	ownsPort func(port uint32) bool
	audited  map[string]bool // if not nil, the only actions that may be added to previous

	known    map[string]bool     // actions admitted before
	taken    map[uint32]bool     // subnets and service addresses admitted so far
	hosts    map[netip.Addr]bool // addresses of peers admitted so far
	added    []string            // actions for the audit log
	refusals []refusal

	refusedVIPs map[netip.Addr]string
}

func subnetAction(n *bpfpb.Network) string {
	return "subnet " + clusternet.Prefix(n.GetSubnet()).String()
}
func serviceAction(s *bpfpb.Service) string { return "service " + clusternet.Addr(s.Address).String() }
func portAction(port uint32) string         { return fmt.Sprint("UDP port ", port) }
func peerAction(p *bpfpb.Peer) string {
	return fmt.Sprintf("peer %s with key %.32x", clusternet.Prefix(p.Subnet), p.PublicKey)
}

// admit returns a copy of desired without the refused entries. If its subnet or port is refused, the previous
// configuration stays as far as the policy still allows. The result is nil if there is to be no cluster network.
func (a *admission) admit(desired *bpfpb.Network) *bpfpb.Network {
	if desired == nil || a.Tunnel == clusternet.None {
		return nil
	}

	a.taken, a.known, a.hosts = map[uint32]bool{}, map[string]bool{}, map[netip.Addr]bool{}
	if p := a.previous; p != nil {
		a.known[subnetAction(p)], a.known[portAction(p.Port)] = true, true
		for _, peer := range p.Peers {
			a.known[peerAction(peer)] = true
		}
		for _, s := range p.Services {
			a.known[serviceAction(s)] = true
		}
	}

	if !a.port(desired.Port) || !a.subnet(subnetAction(desired), desired.Subnet) {
		if desired == a.previous {
			return nil
		}
		return a.admit(a.previous)
	}

	n := &bpfpb.Network{Subnet: desired.Subnet, Port: desired.Port, Relay: desired.Relay, Peers: a.peers(desired.Peers)}
	if address, _ := netip.ParseAddr(desired.Address); a.underlay.MTU[address] != 0 && !address.IsLoopback() {
		n.Address = address.String()
	}

	for _, s := range desired.Services {
		address := clusternet.Addr(s.Address)
		if a.claim(serviceAction(s), netip.PrefixFrom(address, 32), a.Range.Services().Contains(address)) {
			n.Services = append(n.Services, a.service(s))
		}
	}

	if desired.BlockPort <= math.MaxUint16 {
		n.BlockPort = desired.BlockPort
	}

	n.Edge = filter(desired.Edge, func(text string) bool {
		listener, err := netip.ParseAddrPort(text)
		isOwn := a.underlay.MTU[listener.Addr()] != 0 && !listener.Addr().IsLoopback()
		return err == nil && listener.Port() != 0 && (isOwn || listener.Addr().IsUnspecified())
	})

	n.Vips = a.vips(desired.Vips)
	return n
}

func (a *admission) refuse(action, reason string) bool {
	if len(a.refusals) < refusalsMax {
		a.refusals = append(a.refusals, refusal{action, reason})
	}
	return false
}

// add notes a new action that the policy allows, and reports whether it may take effect yet.
func (a *admission) add(action string) bool {
	a.added = append(a.added, action)
	return a.audited == nil || a.audited[action]
}

func (a *admission) subnet(action string, subnet uint32) bool {
	return a.claim(action, clusternet.Prefix(subnet), a.Range.IsSubnet(subnet))
}

// claim decides whether the cluster may use a prefix. A host route that appears later does not evict it.
func (a *admission) claim(action string, prefix netip.Prefix, inRange bool) bool {
	switch overlap := slices.IndexFunc(a.underlay.Routes, prefix.Overlaps); {
	case !inRange:
		return a.refuse(action, "it does not match the address range "+a.Range.IPv4.String())
	case a.taken[clusternet.Number(prefix.Addr())]:
		return a.refuse(action, "it is listed twice")
	case a.known[action]:
	case a.frozen:
		return a.refuse(action, "the policy file is unusable")
	case overlap >= 0:
		return a.refuse(action, "it overlaps this host's network "+a.underlay.Routes[overlap].String())
	case !a.add(action):
		return false
	}

	a.taken[clusternet.Number(prefix.Addr())] = true
	return true
}

// port keeps meshd from diverting the datagrams of another service, such as the host's own WireGuard interface.
func (a *admission) port(port uint32) bool {
	if port != 0 && a.known[portAction(port)] {
		return true
	}
	if port == 0 || port > math.MaxUint16 || !a.ownsPort(port) {
		return a.refuse(portAction(port), "it does not belong to meshd")
	}
	return a.add(portAction(port))
}

func (a *admission) peers(desired []*bpfpb.Peer) (peers []*bpfpb.Peer) {
	keys, relays := map[string]bool{string(a.ownKey): true}, map[uint32]bool{}
	for _, p := range desired {
		if len(p.PublicKey) != len(a.ownKey) || keys[string(p.PublicKey)] {
			a.refuse(peerAction(p), "the key is malformed or not unique")
			continue
		}
		if !a.subnet(peerAction(p), p.Subnet) {
			continue
		}

		peer := &bpfpb.Peer{
			Subnet: p.Subnet, PublicKey: p.PublicKey, Via: p.Via, Relay: p.Relay, Ipv6: p.Ipv6, Dead: p.Dead,
			Mtu: min(max(p.Mtu, clusternet.MTUMin), clusternet.MTUMax),
		}
		if endpoint, err := netip.ParseAddrPort(p.Endpoint); err == nil && endpoint.Addr().Zone() == "" {
			peer.Endpoint = netip.AddrPortFrom(endpoint.Addr().Unmap(), endpoint.Port()).String()
		}

		a.describeHost(p, peer)
		keys[string(p.PublicKey)], relays[p.Subnet] = true, p.Relay && p.Via == 0
		peers = append(peers, peer)
	}

	// A path that leads back into the tunnel would make packets loop.
	for _, p := range peers {
		if !relays[p.Via] {
			p.Via = 0
		}
		endpoint, _ := netip.ParseAddrPort(p.Endpoint)
		if to := endpoint.Addr(); a.routed(clusternet.Number(to)) || a.Range.IPv6.Contains(to) {
			p.Endpoint = ""
		}
	}

	return peers
}

// describeHost copies those addresses of a peer that can be another host's, and those of its edge.
func (a *admission) describeHost(desired, peer *bpfpb.Peer) {
	// A restart of meshd must not open the other hosts until it has proven their addresses again.
	kept := filter(desired.Unproven, func(text string) bool {
		return slices.ContainsFunc(a.previous.GetPeers(), func(old *bpfpb.Peer) bool {
			return old.Subnet == desired.Subnet && slices.Contains(old.Addresses, text)
		})
	})

	peer.Addresses = filter(slices.Concat(desired.Addresses, kept), func(text string) bool {
		address, _ := netip.ParseAddr(text)
		isPlain := address.IsGlobalUnicast() && address.Zone() == "" && !address.Is4In6()
		isOwn := a.underlay.MTU[address] != 0
		if !isPlain || isOwn || a.hosts[address] {
			return false
		}

		a.hosts[address] = true
		return true
	})

	peer.Edge = filter(desired.Edge, func(text string) bool {
		edge, err := netip.ParseAddrPort(text)
		return err == nil && edge.Port() != 0 && slices.Contains(peer.Addresses, edge.Addr().String())
	})
}

// routed reports whether an address is in this cell's subnet or in that of an admitted peer.
func (a *admission) routed(address uint32) bool {
	subnet := clusternet.SubnetOf(address)
	return a.taken[subnet] && a.Range.IsSubnet(subnet)
}

func (a *admission) service(s *bpfpb.Service) *bpfpb.Service {
	return &bpfpb.Service{
		Address: s.Address, Instances: filter(s.Instances, a.routed), Backends: filter(s.Backends, a.routed),
		Fallbacks: filter(s.Fallbacks, a.routed),
		Networks:  filter(s.Networks[:min(len(s.Networks), workload.NetworksMax)], workload.ValidName),
		HostPorts: filter(s.HostPorts, func(p *bpfpb.Port) bool { return p.Number <= math.MaxUint16 }),
		OpenPorts: filter(s.OpenPorts, func(p *bpfpb.Port) bool { return p.Number <= math.MaxUint16 }),
		Published: validPublished(s.Published),
		PeerPorts: filter(s.PeerPorts, func(p *bpfpb.PeerPort) bool { return p.Number != 0 && p.Number <= math.MaxUint16 }),
	}
}

// validPublished returns copies of the well-formed ports. Host policy is for runnerd to check: without its mark on a
// packet, an entry has no effect.
func validPublished(desired []*bpfpb.PublishedPort) (valid []*bpfpb.PublishedPort) {
	for _, p := range desired[:min(len(desired), workload.PublishedPortsMax)] {
		_, isAddress := netip.AddrFromSlice(p.Address)
		arePorts := min(p.Port, p.Target) > 0 && max(p.Port, p.Target) <= math.MaxUint16
		if arePorts && (isAddress || len(p.Address) == 0) {
			valid = append(valid, &bpfpb.PublishedPort{
				Address: p.Address, Port: p.Port, Udp: p.Udp, Target: p.Target, OtherTargets: validTargets(p.OtherTargets),
				Excluded: p.Excluded,
			})
		}
	}

	return valid
}

func filter[T any](list []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(list), func(v T) bool { return !keep(v) })
}

// ownsUDPPort reports whether a UDP port is bound, and only by the given user.
func ownsUDPPort(uid, port uint32) (owned bool) {
	const localAddress, owner = 1, 7 // columns
	for _, path := range []string{"/proc/thread-self/net/udp", "/proc/thread-self/net/udp6"} {
		text, _ := os.ReadFile(path)
		for line := range strings.Lines(string(text)) {
			columns := strings.Fields(line)
			if len(columns) > owner && strings.HasSuffix(columns[localAddress], fmt.Sprintf(":%04X", port)) {
				owned = columns[owner] == strconv.Itoa(int(uid))
				if !owned {
					return false
				}
			}
		}
	}

	return owned
}
