package podnet

// ofBridge returns the bridge's sysctls.
func ofBridge(bridge string) []string {
	return []string{
		// Connections of the host to its own 127.0.0.1 and a published port are sent on to the container.
		// Packets from containers to such addresses are dropped (rules.go).
		"ipv4/conf/" + bridge + "/route_localnet=1",
		"ipv4/conf/" + bridge + "/send_redirects=0",
		"ipv4/conf/" + bridge + "/accept_redirects=0",
		// Duplicate address detection is unnecessary and would delay neighbour discovery.
		"ipv6/conf/" + bridge + "/accept_dad=0",
		"ipv6/conf/" + bridge + "/accept_ra=0",
		"ipv6/conf/" + bridge + "/accept_redirects=0",
	}
}

// ofContainer returns the sysctls to set in a container's namespace before it has an interface.
func ofContainer() []string {
	return []string{
		// The host owns the namespace, so the container has no capabilities in it. Allow low ports and ping without
		// them.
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
