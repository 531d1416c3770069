package podnet

// ofBridge returns the bridge's sysctls.
func ofBridge(bridge string) []string {
	return []string{
		// Let the host reach published ports through 127.0.0.1. rules.go drops packets from containers to loopback
		// addresses.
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
		// Addresses are assigned statically, so disable duplicate address detection and autoconfiguration. Derive the
		// link-local address from the MAC address, so that the firewall rules can predict it.
		"ipv6/conf/default/accept_dad=0",
		"ipv6/conf/default/accept_ra=0",
		"ipv6/conf/default/addr_gen_mode=0",
		"ipv4/conf/all/accept_redirects=0",
		"ipv4/conf/default/accept_redirects=0",
		"ipv6/conf/default/accept_redirects=0",
	}
}
