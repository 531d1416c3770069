package podnet

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// sysctl is a setting under /proc/sys/net in the calling thread's network namespace.
type sysctl struct{ path, value string }

// forwarding returns the sysctls that enable IP forwarding. They are never reverted, because other software may rely on
// them.
func forwarding() []sysctl {
	list := []sysctl{{"ipv4/ip_forward", "1"}}
	// Forwarding disables router advertisements unless accept_ra is 2, and the host would lose its SLAAC addresses.
	paths, _ := filepath.Glob("/proc/sys/net/ipv6/conf/*/accept_ra")
	for _, path := range paths {
		if text, err := os.ReadFile(path); err == nil && strings.TrimSpace(string(text)) == "1" {
			list = append(list, sysctl{strings.TrimPrefix(path, "/proc/sys/net/"), "2"})
		}
	}
	return append(list, sysctl{"ipv6/conf/all/forwarding", "1"})
}

// ofBridge returns the bridge's sysctls.
func ofBridge(bridge string) []sysctl {
	return []sysctl{
		// Connections of the host to its own 127.0.0.1 and a published port are sent on to the container.
		// Packets from containers to such addresses are dropped (rules.go).
		{"ipv4/conf/" + bridge + "/route_localnet", "1"},
		{"ipv4/conf/" + bridge + "/send_redirects", "0"},
		{"ipv4/conf/" + bridge + "/accept_redirects", "0"},
		// Duplicate address detection is unnecessary and would delay neighbour discovery.
		{"ipv6/conf/" + bridge + "/accept_dad", "0"},
		{"ipv6/conf/" + bridge + "/accept_ra", "0"},
		{"ipv6/conf/" + bridge + "/accept_redirects", "0"},
	}
}

// ofContainer returns the sysctls to set in a container's namespace before it has an interface.
func ofContainer() []sysctl {
	return []sysctl{
		// The host owns the namespace, so the container has no capabilities in it. Allow low ports and ping without
		// them.
		{"ipv4/ip_unprivileged_port_start", "0"},
		{"ipv4/ping_group_range", "0 2147483647"},
		// Addresses are given and unique: no waiting for duplicates, no addresses from advertisements. The
		// link-local one follows from the hardware address, so that the rules know it.
		{"ipv6/conf/default/accept_dad", "0"},
		{"ipv6/conf/default/accept_ra", "0"},
		{"ipv6/conf/default/addr_gen_mode", "0"},
		{"ipv4/conf/all/accept_redirects", "0"},
		{"ipv4/conf/default/accept_redirects", "0"},
		{"ipv6/conf/default/accept_redirects", "0"},
	}
}

// set writes the sysctls that differ. It ignores IPv6 settings if the kernel lacks IPv6.
func set(list []sysctl) error {
	for _, s := range list {
		path := filepath.Join("/proc/sys/net", s.path)
		text, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) && strings.HasPrefix(s.path, "ipv6/") {
			continue
		}
		if err == nil && strings.Join(strings.Fields(string(text)), " ") == s.value {
			continue
		}
		if err := os.WriteFile(path, []byte(s.value), 0); err != nil {
			return fmt.Errorf("set net/%s to %s: %w", s.path, s.value, err)
		}
	}
	return nil
}

// hasIPv6 reports whether the kernel knows IPv6 in this network namespace.
func hasIPv6() bool {
	text, err := os.ReadFile("/proc/sys/net/ipv6/conf/all/disable_ipv6")
	return err == nil && strings.TrimSpace(string(text)) == "0"
}
