package api

// Alarms about the networks between cells and containers, VIPs and ingress.
var (
	AlarmDNSDegraded = defineAlarm("dns-degraded",
		"DNS queries from containers have reached a limit, or get no response.",
		"Check the host's name servers, and the workload that the alarm names.")

	AlarmEdgeDegraded = defineAlarm("edge-degraded",
		"An edge has reached a limit, a request has timed out, or requests come through a proxy that is not trusted.",
		"Change the setting that the alarm names. The alarm clears ten minutes after the last occurrence.")

	AlarmEdgeDown = defineAlarm("edge-down",
		"The edge on a host is down, so visitors who connect to that host get errors.",
		"Fix the cause that the alarm names, or read the log of `colloid-edged` on that host.")

	AlarmEdgeMissing = defineAlarm("edge-missing",
		"Services have ingress routes, but no host accepts HTTP or HTTPS for them.",
		"Add `listen` lines with `colloid cluster policy add edged`.")

	AlarmEdgeRecords = defineAlarm("edge-records",
		"Colloid cannot update your DNS records, so visitors may be sent to a host that has failed.",
		"Delete the record that the alarm names, or check the DNS provider's settings in `edged.policy`.")

	AlarmMTULink = defineAlarm("mtu-link",
		"The MTU of a host's network link is too small for Colloid's packets.",
		"Raise the MTU of that link.")

	AlarmMTUPath = defineAlarm("mtu-path",
		"The MTU of the network between two hosts is too small for Colloid's packets.",
		"Raise the MTU of the links and tunnels between those hosts.")

	AlarmNetworkDegraded = defineAlarm("network-degraded",
		"A host's containers have reached a limit or lack a network feature. Or Colloid had to repair their network.",
		"Follow the remedy in the alarm, which depends on the cause.")

	AlarmNetworkDuplicateKey = defineAlarm("network-duplicate-key",
		"Two hosts have the same WireGuard key, usually because one is a clone of the other's disk.",
		"On the clone, delete `wireguard.key` and restart the daemon bpfd.")

	AlarmNetworkFailing = defineAlarm("network-failing",
		"A host cannot set up its container network, or cannot publish ports.",
		"Fix the cause that the alarm names. The host keeps trying.")

	AlarmNetworkFirewall = defineAlarm("network-firewall",
		"A host's firewall drops the traffic of containers.",
		"Run the firewall command that the alarm shows.")

	AlarmNetworkMismatch = defineAlarm("network-mismatch",
		"Hosts have different address ranges, so their containers cannot reach each other.",
		"Give all hosts the same `range` with `colloid cluster policy add bpfd --replace`.")

	AlarmNetworkMissing = defineAlarm("network-missing",
		"A host is not part of the cluster network. Its instances cannot be reached by name, and their networks and aliases have no effect.",
		"Run the daemon bpfd on that host, and check that its policy does not say `tunnel none`.")

	AlarmNetworkNoAddress = defineAlarm("network-no-address",
		"The cluster network has no free IP address for a service.",
		"Set a larger range with `colloid cluster policy add bpfd 'range PREFIX' --replace`.")

	AlarmNetworkNoIPv6 = defineAlarm("network-no-ipv6",
		"IPv6 is disabled on a host. Its containers have only IPv4, and their traffic cannot be relayed around a NAT.",
		"Set the sysctl `net.ipv6.conf.all.disable_ipv6=0` on that host.")

	AlarmNetworkNoRelay = defineAlarm("network-no-relay",
		"A host is behind a NAT or firewall, and no other host can relay its traffic.",
		"Open Colloid's UDP port on one host that all other hosts can reach.")

	AlarmNetworkNoSubnet = defineAlarm("network-no-subnet",
		"The cluster network has no free subnet for a host's containers.",
		"Remove dead hosts, or set a larger range with `colloid cluster policy add bpfd 'range PREFIX' --replace`.")

	AlarmNetworkOutsideSubnet = defineAlarm("network-outside-subnet",
		"Containers have addresses outside their host's subnet, so they cannot use the cluster network.",
		"Run `colloid cluster policy rm runnerd pod_network`.")

	AlarmNetworkSubnetMoved = defineAlarm("network-subnet-moved",
		"Two hosts had claimed the same subnet. One host has taken another subnet, and has restarted its containers.",
		"No action is needed.")

	AlarmNetworkTunnelDown = defineAlarm("network-tunnel-down",
		"The WireGuard tunnel between two hosts is down, so their containers cannot reach each other.",
		"Allow UDP between the hosts. To test the connections, run `colloid network check`.")

	AlarmPortExposed = defineAlarm("port-exposed",
		"A database's port is published on every address of the hosts, including public addresses.",
		"Remove the published port, or bind it to 127.0.0.1. If the port is meant to be public, bind it to both 0.0.0.0 and [::].")

	AlarmPortBothFamilies = defineAlarm("port-both-families",
		"A port that is bound to 0.0.0.0 or to [::] is open over both IPv4 and IPv6, because an earlier version deployed it.",
		"Write the port twice, with 0.0.0.0 and with [::], and deploy. To close one IP version, then remove its line, and deploy again.")

	AlarmPortPending = defineAlarm("port-pending",
		"A port is not published yet, because another program has just released the port and may only be restarting.",
		"Wait for 30 seconds.")

	AlarmPortUnpublished = defineAlarm("port-unpublished",
		"A port is not published, because the port is in use or the host's policy forbids it.",
		"Choose another port, stop the program that uses the port, or allow the port.")

	AlarmRouteCertificate = defineAlarm("route-certificate",
		"An edge cannot get a TLS certificate for a domain name.",
		"Fix the cause that the alarm names. Often the DNS record is wrong, or a firewall blocks port 80 or 443.")

	AlarmRouteErrors = defineAlarm("route-errors",
		"Nearly all requests for a site have got server errors in the last minute.",
		"Read the project's logs. If a release has caused the errors, roll the project back.")

	AlarmRouteFailing = defineAlarm("route-failing",
		"A site has returned server errors, or no response, for a minute. Or a service's port has answered worse ever since a release.",
		"Read the project's logs, or roll the project back. If that page is meant to fail, set `probe=` for a route, or `check_ports=false` for a port.")

	AlarmRouteMixedTLS = defineAlarm("route-mixed-tls",
		"The routes of one domain name have different `tls=` modes.",
		"Use the same mode in all those routes.")

	AlarmRouteRefused = defineAlarm("route-refused",
		"Two services claim the same route, or the cluster has too many routes.",
		"Remove or change one of the `ingress` lines.")

	AlarmRouteUnanswered = defineAlarm("route-unanswered",
		"An instance counts as ready, but does not answer the requests that an edge sends to it.",
		"Check that the service listens on the route's `port=`. If the service is only slow, raise `timeout=`.")

	AlarmVIPBGPDown = defineAlarm("vip-bgp-down",
		"The BGP session between a host and a router has a problem.",
		"Check that the router is reachable, and that its settings match `gwd.policy`.")

	AlarmVIPClaimedTwice = defineAlarm("vip-claimed-twice",
		"Two workloads claim the same port of a virtual IP.",
		"Give one of the workloads another address or port.")

	AlarmVIPDegraded = defineAlarm("vip-degraded",
		"A virtual IP works, but one of the hosts that can announce it has a problem.",
		"Fix the problem that the alarm names.")

	AlarmVIPNATFallback = defineAlarm("vip-nat-fallback",
		"The traffic of a virtual IP goes through NAT, so the service does not see its clients' addresses.",
		"Check that the hosts have BPF, and the `interface` and `pool` lines in `bpfd.policy`.")

	AlarmVIPUnannounced = defineAlarm("vip-unannounced",
		"No host announces a virtual IP, so the address is unreachable.",
		"Check that a running host has the address in a `pool` of its `gwd.policy`.")
)
