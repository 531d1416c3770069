// Package podnet implements container networking on one host, with a bridge, an address pool, nftables rules, and a
// network namespace and veth pair per container.
//
//	outside ── uplink ── host (forwarding, NAT) ── colloid0 ──┬── veth ── container eth0
//	                                                          └── veth ── container eth0
//
// A lease holds a container's address index and published ports. It is persisted before any kernel state is created and
// deleted afterwards, so Retain can clean up after a crash. A Network is safe for concurrent use.
//
// The bridge, the "colloid" tables and the DNS sockets exist while there is a lease or a port of the Publication.
// Package hostnet manages the settings that affect the rest of the host.
//
// Containers can reach each other and the outside, but only DNS and allowed ports on the host, and cannot spoof
// addresses. The outside can reach only the published ports that the host's firewall accepts.
//
// The package needs CAP_NET_ADMIN, CAP_NET_BIND_SERVICE for low ports, CAP_SYS_ADMIN to pin namespaces, and Linux 5.2 or
// newer. The limits are LeasesMax and PortsMax.
package podnet
