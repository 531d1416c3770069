package workload

import (
	"slices"
	"strings"

	"colloid.net/internal/workload/syntax"
)

// DefaultNetwork is the network of every workload that names none.
const DefaultNetwork = "default"

// Limits of the network and alias keys.
const (
	NetworksMax = 128
	AliasesMax  = 128
)

// NetworkMode is the way in which a container is connected.
type NetworkMode uint8

// Network modes.
const (
	// NetworkCluster reaches the workloads that share a network with the container, and hosts outside the cluster.
	NetworkCluster NetworkMode = iota
	// NetworkInternal reaches only the workloads that share a network with the container.
	NetworkInternal
	// NetworkNone has only a loopback interface.
	NetworkNone
	// NetworkHost shares the network namespace of the host, which host policy must grant.
	NetworkHost
)

// String returns the keyword used in configuration files.
func (m NetworkMode) String() string { return nameOf(int(m), "cluster", "internal", "none", "host") }

const networkModeUsage = "cluster|internal|none|host NAME"

func readNetworkMode(r *blockReader, s *syntax.Statement) {
	r.spec.NetworkMode = NetworkMode(r.choice(s.Arguments[0], "cluster", "internal", "none", "host"))
	if len(s.Arguments) > 1 {
		r.spec.HostNetwork = s.Arguments[1].Text
	}
}

func (s *Spec) checkNetworkMode(l *problems) {
	const key = "network_mode"
	l.need(s.NetworkMode <= NetworkHost, key, "mode %d is unknown, expected %s", s.NetworkMode, networkModeUsage)
	l.need(s.NetworkMode == NetworkCluster || s.Runtime == RuntimeOCI, key,
		"this key applies only to containers; remove it or use image")
	if s.NetworkMode == NetworkHost {
		l.need(ValidName(s.HostNetwork), key, "host needs the name that host policy grants, expected 1 to %d of a-z, 0-9 and -",
			NameLengthMax)
		isNetworkSysctl := func(setting string) bool { return strings.HasPrefix(setting, "net.") }
		l.need(!slices.ContainsFunc(s.Container.Sysctls, isNetworkSysctl), "sysctl",
			"with network_mode host, a network parameter would change the host; set it there")
	} else {
		l.need(s.HostNetwork == "", key, "only host takes a name, expected %s", networkModeUsage)
	}

	if s.NetworkMode == NetworkHost || s.NetworkMode == NetworkNone {
		settings := len(s.Ports) + len(s.VIPs) + len(s.Ingress) + len(s.Networks) + len(s.Aliases)
		l.need(settings == 0, key, "%v leaves the container outside the cluster network; remove port, vip, ingress, "+
			"network and alias", s.NetworkMode)
	}
}

// Alias is an additional DNS name of a workload.
type Alias struct {
	Name    string
	Network string // where the name resolves; empty means all networks of the workload
}

// JoinedNetworks returns the workload's networks: Networks, or DefaultNetwork if that is empty.
func (s *Spec) JoinedNetworks() []string {
	if len(s.Networks) == 0 {
		return []string{DefaultNetwork}
	}
	return s.Networks
}

// ValidAlias reports whether name can be an alias: at most 127 bytes of dot-separated labels. Labels may contain
// underscores because Compose service names often do.
func ValidAlias(name string) bool {
	for label := range strings.SplitSeq(name, ".") {
		if !ValidName(strings.ReplaceAll(label, "_", "-")) {
			return false
		}
	}
	return len(name) <= 127
}

func readNetworks(r *blockReader, s *syntax.Statement) { r.spec.Networks = texts(s.Arguments) }

func readAlias(r *blockReader, s *syntax.Statement) {
	r.place(s)
	alias := Alias{Name: s.Arguments[0].Text}
	r.options(s.Arguments[1:], "network=NAME", func(name string, value syntax.Word) bool {
		alias.Network = value.Text
		return name == "network" && value.Text != ""
	})
	r.spec.Aliases = append(r.spec.Aliases, alias)
}

func (a Alias) words() []string {
	if a.Network == "" {
		return []string{a.Name}
	}
	return []string{a.Name, "network=" + a.Network}
}

func (s *Spec) checkNetworks(l *problems) {
	s.checkNetworkMode(l)
	l.need(len(s.Networks) == 0 || s.Runtime == RuntimeOCI, "network",
		"processes and modules use the host's network and cannot be isolated; remove network or use image")
	l.need(len(s.Networks) <= NetworksMax, "network", "%d networks, expected at most %d", len(s.Networks), NetworksMax)
	l.need(len(s.Aliases) <= AliasesMax, "alias", "%d aliases, expected at most %d", len(s.Aliases), AliasesMax)
	if len(s.Networks) > NetworksMax || len(s.Aliases) > AliasesMax {
		return
	}

	for i, name := range s.Networks {
		l.need(ValidName(name), "network", "invalid name %q, expected 1 to %d of a-z, 0-9 and -", name, NameLengthMax)
		l.need(!slices.Contains(s.Networks[:i], name), "network", "%q is given twice; remove one", name)
	}

	for i, alias := range s.Aliases {
		switch {
		case !ValidAlias(alias.Name):
			l.add("alias", i, "invalid name %q, expected a host name of a-z, 0-9, -, _ and dots", alias.Name)
		case alias.Network != "" && !slices.Contains(s.JoinedNetworks(), alias.Network):
			l.add("alias", i, "the workload is not in network %q, expected one of: %s", alias.Network,
				strings.Join(s.JoinedNetworks(), ", "))
		case slices.Contains(s.Aliases[:i], alias):
			l.add("alias", i, "%q is given twice; remove one", alias.Name)
		}
	}
}
