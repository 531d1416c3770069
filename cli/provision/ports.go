package provision

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"colloid.net/ipc/clusternet"
)

// replicationPort is blockd's default.
const replicationPort = "12423"

// describePorts returns the plan's lines about the ports on which a new member will listen. docs/reference/ports.md explains them.
func (h *plannedHost) describePorts() []string {
	// values returns the next word of each planned statement that begins with some words.
	values := func(policy string, words ...string) (all []string) {
		at := slices.IndexFunc(h.files, func(f *file) bool { return f.policy() == policy })
		for _, s := range h.files[at].statements() {
			if s.startsWith(words...) && len(s.words) > len(words) {
				all = append(all, s.words[len(words)])
			}
		}
		return all
	}

	between := fmt.Sprint("UDP ", clusternet.MeshPort)
	if bind, err := netip.ParseAddrPort(h.facts["mesh_bind"]); err == nil { // the setting may be missing, or have no port
		between = fmt.Sprint("UDP ", bind.Port())
	}
	if slices.Contains(values("mountd", "sync_volumes"), "true") {
		between += " and TCP " + cmp.Or(append(values("blockd", "port"), replicationPort)...)
	}

	lines := []string{
		"listen on " + between + " for the cluster's other hosts",
		fmt.Sprintf("use the ports %d and %d for the containers' network, which no firewall needs to open", clusternet.WireGuardPort, clusternet.ResolverPort),
	}

	var web []string
	for _, address := range slices.Concat(values("edged", "listen", "http"), values("edged", "listen", "https")) {
		web = append(web, strings.TrimPrefix(address, ":"))
	}
	if len(web) > 0 {
		lines = slices.Insert(lines, 0, "listen on TCP "+strings.Join(web, " and ")+" for visitors")
	}
	return lines
}
