package podnet

// ofBridge is set on the bridge and goes with it.
func ofBridge(bridge string) []string {
	return []string{
		// Connections of the host to its own 127.0.0.1 and a published port are sent on to the container.
		// Packets from containers to such addresses are dropped (rules.go).
		"ipv4/conf/" + bridge + "/route_localnet=1",
		"ipv4/conf/" + bridge + "/send_redirects=0",
		"ipv4/conf/" + bridge + "/accept_redirects=0",
		// Its addresses are its own: while the kernel looked for duplicates it would find no neighbour.
		"ipv6/conf/" + bridge + "/accept_dad=0",
		"ipv6/conf/" + bridge + "/accept_ra=0",
		"ipv6/conf/" + bridge + "/accept_redirects=0",
	}
}

// ofContainer is set in the namespace of a container before it has an interface.
func ofContainer() []string {
	return []string{
		// The namespace belongs to the host, so that nothing in a container can change it. These two give
		// root inside what it has in a namespace of its own: low ports, and ping without raw sockets.
		"ipv4/ip_unprivileged_port_start=0",
		"ipv4/ping_group_range=0 2147483647",
		// Addresses are given and unique: no waiting for duplicates, no addresses from advertisements. The
		// link-local one follows from the hardware address, so that the rules know it.
		"ipv6/conf/default/accept_dad=0",
		"ipv6/conf/default/accept_ra=0",
		"ipv6/conf/default/addr_gen_mode=0",
		"ipv4/conf/all/accept_redirects=0",
		"ipv4/conf/default/accept_redirects=0",
		"ipv6/conf/default/accept_redirects=0",
	}
}
