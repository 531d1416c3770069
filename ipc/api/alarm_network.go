package api

// Alarms about the networks between cells and containers, VIPs and ingress.
var (
	AlarmDNSDegraded = defineAlarm("dns-degraded",
		"The containers' resolver has reached a limit, or gets no response.",
		"Check the host's name servers and the workload that the alarm names.")

	AlarmEdgeDegraded = defineAlarm("edge-degraded",
		"An edge has reached a limit, or a request has timed out.",
		"Raise the limit that the alarm names. It clears after ten quiet minutes.")

	AlarmEdgeDown = defineAlarm("edge-down",
		"An edge is down or cannot serve.",
		"Read edged's log on that host, and check `edged.policy`.")

	AlarmEdgeMissing = defineAlarm("edge-missing",
		"There are ingress routes, but no edge serves them.",
		"Add `listen` lines with `colloid cluster policy add edged`.")

	AlarmEdgeRecords = defineAlarm("edge-records",
		"The edges cannot keep the DNS records, so clients may be sent to an edge that has failed.",
		"Delete the record that the alarm names, or check the DNS provider in `edged.policy`.")

	AlarmMTULink = defineAlarm("mtu-link",
		"A link's MTU is too small for Colloid's datagrams.",
		"Raise the MTU of the link.")

	AlarmMTUPath = defineAlarm("mtu-path",
		"A path's MTU is too small for Colloid's datagrams.",
		"Raise the MTU of the links and tunnels on the path.")

	AlarmNetworkDegraded = defineAlarm("network-degraded",
		"A host's container network has reached a limit, lacks a feature or was repaired.",
		"Follow the alarm's hint.")

	AlarmNetworkDuplicateKey = defineAlarm("network-duplicate-key",
		"Two hosts have the same WireGuard key.",
		"Delete `wireguard.key` on the cloned host, and restart bpfd.")

	AlarmNetworkFailing = defineAlarm("network-failing",
		"A host cannot set up its container network or publish ports.",
		"Read the logs of bpfd and runnerd on that host.")

	AlarmNetworkFirewall = defineAlarm("network-firewall",
		"A host's firewall drops the containers' traffic.",
		"Add the rule that the alarm's hint gives.")

	AlarmNetworkMismatch = defineAlarm("network-mismatch",
		"Hosts have different ranges or tunnels, so their containers are cut off.",
		"Give all hosts the same range and tunnel with `colloid cluster policy add bpfd --replace`.")

	AlarmNetworkMissing = defineAlarm("network-missing",
		"A cell has no cluster network, so its instances cannot be reached by name, and networks and aliases have no effect there.",
		"Run bpfd on that host, with a tunnel.")

	AlarmNetworkNoAddress = defineAlarm("network-no-address",
		"No service address is free.",
		"Set a larger range with `colloid cluster policy add bpfd 'range PREFIX' --replace`.")

	AlarmNetworkNoIPv6 = defineAlarm("network-no-ipv6",
		"IPv6 is disabled on a host, so its tunnels cannot use relays.",
		"Set `net.ipv6.conf.all.disable_ipv6=0`.")

	AlarmNetworkNoRelay = defineAlarm("network-no-relay",
		"A cell is behind a NAT or firewall, and no cell can relay for it.",
		"Make one cell reachable; see `colloid network check`.")

	AlarmNetworkNoSubnet = defineAlarm("network-no-subnet",
		"The range has no free container subnet for a cell.",
		"Forget dead cells, or set a larger range with `colloid cluster policy add bpfd 'range PREFIX' --replace`.")

	AlarmNetworkOutsideSubnet = defineAlarm("network-outside-subnet",
		"Containers are outside their cell's subnet.",
		"Run `colloid cluster policy rm runnerd pod_network`.")

	AlarmNetworkSubnetMoved = defineAlarm("network-subnet-moved",
		"A cell has changed its container subnet.",
		"No action is needed.")

	AlarmNetworkTunnelDown = defineAlarm("network-tunnel-down",
		"A tunnel has had no recent WireGuard handshake.",
		"Run `colloid network check` on both hosts.")

	AlarmPortExposed = defineAlarm("port-exposed",
		"The usual port of a database is published on every address of the hosts, including public ones.",
		"Remove the port or bind it to 127.0.0.1. To keep it open, bind it to 0.0.0.0.")

	AlarmPortUnpublished = defineAlarm("port-unpublished",
		"A port is not published, because it is taken or not allowed.",
		"Choose another port, or free this one.")

	AlarmRouteCertificate = defineAlarm("route-certificate",
		"An edge cannot get a certificate for a host name.",
		"See the cause in `colloid network ingress`.")

	AlarmRouteFailing = defineAlarm("route-failing",
		"A route's page has returned a server error, or no response, for a minute.",
		"Read the project's logs, or roll it back. If that page is meant to fail, name another with `probe=`.")

	AlarmRouteMixedTLS = defineAlarm("route-mixed-tls",
		"The routes of one host name have different `tls=` modes.",
		"Use one mode for all of them.")

	AlarmRouteRefused = defineAlarm("route-refused",
		"A route is claimed twice, or exceeds the limit of routes.",
		"Remove one of the `ingress` lines.")

	AlarmRouteUnanswered = defineAlarm("route-unanswered",
		"A ready instance does not answer an edge.",
		"Check the route's `port=` and `timeout=`.")

	AlarmVIPBGPDown = defineAlarm("vip-bgp-down",
		"A BGP session has a problem.",
		"Check `gwd.policy` and the router.")

	AlarmVIPClaimedTwice = defineAlarm("vip-claimed-twice",
		"Two workloads claim one port of a VIP.",
		"Give one of them another address or port.")

	AlarmVIPDegraded = defineAlarm("vip-degraded",
		"A VIP is announced, but one of its gateways has a problem.",
		"See `colloid network vips`.")

	AlarmVIPNATFallback = defineAlarm("vip-nat-fallback",
		"A VIP's traffic goes through NAT instead of the path that it asks for.",
		"Check that the hosts have BPF, and the lines of `bpfd.policy`.")

	AlarmVIPUnannounced = defineAlarm("vip-unannounced",
		"No gateway announces a VIP.",
		"Check the gateways and their pools; see `colloid network vips`.")
)
