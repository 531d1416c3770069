package plan

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/internal/workload/routing"
	"colloid.net/ipc/api"
	"colloid.net/ipc/clusternet"
)

// rivals returns the keys of the workloads with which a step's claims must not clash once the plan is carried out. The hosts
// cannot check that, because they see one write at a time. A clash between two claimants is left to the later one.
func (j *judge) rivals(st *Step, isClaimant func(*Step) bool) []string {
	others := maps.Clone(j.after)
	for _, later := range j.Steps[slices.Index(j.Steps, st):] {
		if isClaimant(later) {
			delete(others, later.Key)
		}
	}
	return slices.Sorted(maps.Keys(others))
}

// redefinedBefore returns the new definitions that are written before a step. The hosts compare it with the stored ones.
func (j *judge) redefinedBefore(st *Step) []*Step {
	earlier := slices.Clone(j.Steps[:slices.Index(j.Steps, st)])
	return slices.DeleteFunc(earlier, func(other *Step) bool { return !other.isRedefined })
}

// checkRoutes refuses routes that clash with those of another step.
func checkRoutes(j *judge, st *Step) []string {
	for _, earlier := range j.redefinedBefore(st) {
		for _, route := range st.Spec.Ingress {
			if hasRoute(earlier.Spec, route) {
				return fault("%s: ingress %s is also claimed by %s", st.Name(), route.Name(), earlier.Name())
			}
			if at := slices.IndexFunc(earlier.Spec.Ingress, route.MixesTLS); at >= 0 {
				return fault("%s: ingress %s needs tls=%s, as in %s", st.Name(), route.Name(), earlier.Spec.Ingress[at].TLS, earlier.Name())
			}
		}
	}

	return nil
}

func hasRoute(spec *workload.Spec, route workload.Ingress) bool {
	return slices.ContainsFunc(spec.Ingress, func(other workload.Ingress) bool { return other.Name() == route.Name() })
}

// WithoutRoutesOf returns the step's spec without the routes that it takes over from some others.
func (st *Step) WithoutRoutesOf(others []*workload.Spec) *workload.Spec {
	spec := *st.Spec
	spec.Ingress = slices.DeleteFunc(slices.Clone(spec.Ingress), func(route workload.Ingress) bool {
		return slices.ContainsFunc(others, func(other *workload.Spec) bool { return hasRoute(other, route) })
	})
	return &spec
}

// checkVIPs refuses a port of a virtual IP that another step claims. Workloads may share a port of the edges.
func checkVIPs(j *judge, st *Step) []string {
	for _, earlier := range j.redefinedBefore(st) {
		for _, v := range st.Spec.VIPs {
			clashes := func(other workload.VIP) bool { return isSameListener(v, other) && (!v.Edges || !other.Edges) }
			if slices.ContainsFunc(earlier.Spec.VIPs, clashes) {
				return fault("%s: vip %s is already claimed by %s\n  Choose another address or port.", st.Name(), listenerOf(v), earlier.Name())
			}
		}
	}

	return nil
}

func listenerOf(v workload.VIP) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom16(v.Address).Unmap(), v.Port)
}

func isSameListener(a, b workload.VIP) bool {
	return listenerOf(a) == listenerOf(b) && a.Protocol == b.Protocol
}

// NewAddresses returns the virtual IP addresses of the new definitions. No other machine may answer for them.
func (p *Plan) NewAddresses() (addresses []string) {
	for _, st := range p.Steps {
		for _, v := range st.Spec.VIPs {
			if address := listenerOf(v).Addr().String(); st.isRedefined && !slices.Contains(addresses, address) {
				addresses = append(addresses, address)
			}
		}
	}
	return addresses
}

// checkTargets requires a VIP to target a port that the workload declares or probes. A workload that declares no ports
// may use any, but not switch to an unknown one.
func checkTargets(_ *judge, st *Step) (messages []string) {
	spec := st.Spec
	for _, v := range spec.VIPs {
		target := spec.TargetOf(v)
		probed := v.Protocol == workload.TCP && spec.Health.Port == target
		declared := probed ||
			slices.ContainsFunc(spec.Ports, func(p workload.Port) bool { return p.Container == target && p.Protocol == v.Protocol })

		existed, unchanged := false, len(st.previous) > 0
		for _, old := range st.previous {
			at := slices.IndexFunc(old.VIPs, func(other workload.VIP) bool { return isSameListener(v, other) && !other.Edges })
			existed = existed || at >= 0
			unchanged = unchanged && at >= 0 && old.TargetOf(old.VIPs[at]) == target
		}

		// A target that was in use before is no typo, even if it is undeclared.
		mustDeclare := !v.Edges && (existed || len(spec.Ports) > 0)
		if mustDeclare && !declared && !unchanged {
			messages = append(messages, fmt.Sprintf("%s: vip %s targets port %d, which the workload does not declare\n"+
				"  Correct target=, or declare the port (`port` in a workload, `expose` in Compose).", st.Name(), listenerOf(v), target))
		}
	}

	return messages
}

// checkAuthServices refuses a workload whose forward_auth service the edges could not reach. Its routes would refuse every visitor.
func checkAuthServices(j *judge, st *Step) (messages []string) {
	for _, auth := range st.Spec.AuthServices() {
		keys := slices.Sorted(maps.Keys(j.after))
		at := slices.IndexFunc(keys, func(key string) bool { return nameOf(key) == auth.Workload })
		if at < 0 {
			messages = append(messages, fmt.Sprintf("%s: forward_auth names %s, which was not found\n"+
				"  Name a service of this project, or a workload from `colloid ps`.", st.Name(), auth.Workload))
		} else if !j.after[keys[at]].DeclaresPort(auth.Port) {
			messages = append(messages, fmt.Sprintf("%s: forward_auth names port %d, which %s does not declare\n"+
				"  Give that workload `port %[2]d` (`expose: [%[2]d]` in a Compose file).", st.Name(), auth.Port, auth.Workload))
		}
	}

	return messages
}

// addsPort reports whether a step publishes a port that its workload does not have yet.
func addsPort(st *Step) bool {
	return st.isRedefined && slices.ContainsFunc(st.Spec.Ports, func(port workload.Port) bool {
		lacksPort := func(old revision) bool { return !slices.Contains(old.Ports, port) }
		return port.Host != 0 && (len(st.previous) == 0 || slices.ContainsFunc(st.previous, lacksPort))
	})
}

// checkPorts refuses a published port that another workload or the edge has.
func checkPorts(j *judge, st *Step) []string {
	if j.view.Status.ClusterNetwork == nil {
		return nil // placement keeps the claimants apart
	}

	for _, key := range j.rivals(st, addsPort) {
		if port, clashes := st.Spec.PortClash(j.after[key]); clashes {
			return fault("%s: port %s is already claimed by %s\n"+
				"  Remove the port from that workload, choose another port, or give both ports mode=host.", st.Name(), port, nameOf(key))
		}
	}
	return checkEdgePorts(j.view.Status, st)
}

// checkEdgePorts refuses a port with mode=host that an edge has on every host, because its container could start nowhere.
func checkEdgePorts(status *api.Status, st *Step) []string {
	if status.Ingress == nil {
		return nil
	}

	for _, port := range st.Spec.Ports {
		mayBeFree := func(cell api.CellInfo) bool {
			hasPort := func(e api.Edge) bool { return e.Cell == cell.ID && e.ListensOn(port.Host) }
			return cell.State != api.MemberGone && !slices.ContainsFunc(status.Ingress.Edges, hasPort)
		}

		needsWholePort := port.HostMode && port.Protocol == workload.TCP && !port.Address.IsValid()
		if needsWholePort && !slices.ContainsFunc(status.Cells, mayBeFree) {
			return fault("%s: the edge listens on port %d of every host\n"+
				"  To share port 80 or 443 with the edge, remove mode=host (`mode: host` in a Compose file).",
				st.Name(), port.Host)
		}
	}

	return nil
}

// checkGroupPorts refuses two services that share volumes, and therefore a host, but need the same port of that host. Only
// one of them could run, and a failover could give the port to either.
func checkGroupPorts(j *judge, st *Step) []string {
	if !needsPortBesideVolumes(st.Spec) {
		return nil
	}

	for _, key := range j.rivals(st, isRedefined) {
		other := j.after[key]
		if !needsPortBesideVolumes(other) || other.GroupName(key) != st.Spec.GroupName(st.Key) {
			continue
		}

		together := fmt.Sprintf("%s and %s share volumes, so they run on one host", st.Name(), nameOf(key))
		if port, clashes := st.Spec.HostPortClash(other); clashes {
			return fault("%s, where only one of them can publish port %s\n  Choose another host port for one of them.", together, port)
		}

		bothOnHostNetwork := st.Spec.NetworkMode == workload.NetworkHost && other.NetworkMode == workload.NetworkHost
		if bothOnHostNetwork && st.Spec.HostNetwork == other.HostNetwork {
			return fault("%s, where only one of them can use the host_network grant %s\n"+
				"  Give each of them a grant of its own.", together, other.HostNetwork)
		}
	}

	return nil
}

// needsPortBesideVolumes reports whether a workload keeps a port of its volumes' host for good. A job releases its ports.
func needsPortBesideVolumes(spec *workload.Spec) bool {
	publishes := slices.ContainsFunc(spec.Ports, func(p workload.Port) bool { return p.Host != 0 })
	return len(spec.Volumes) > 0 && !spec.Job && (publishes || spec.NetworkMode == workload.NetworkHost)
}

func exposure(spec *workload.Spec, _ []string) any {
	return []any{spec.Ports, len(spec.AuthServices())}
}

// notePublicPorts names the ports that a workload opens to everyone who can reach the hosts.
func notePublicPorts(_ *judge, st *Step) (messages []string) {
	var open []string
	for _, port := range st.Spec.Ports {
		isPublic := port.Host != 0 && (!port.Address.IsValid() || clusternet.IsPublic(port.Address))
		if database := st.Spec.ExposedDatabase(port); database != "" {
			messages = append(messages, fmt.Sprintf("warning: %s opens the port of %s on public addresses\n"+
				"  Remove the port, or write 127.0.0.1:%s. If you want it to be public, write both 0.0.0.0:%[3]s and [::]:%[3]s.", st.Name(), database, port))
		} else if isPublic && st.Spec.Runtime != workload.RuntimeProcess {
			open = append(open, port.String())
		}
	}
	if len(open) == 0 {
		return messages
	}

	ports := strings.Join(open, ", ")
	if len(st.Spec.AuthServices()) > 0 {
		messages = append(messages, fmt.Sprintf("warning: forward_auth does not protect the published ports of %s, "+
			"where clients can forge the user's name\n  Remove %s from its ports.", st.Name(), ports))
	}
	return append(messages, fmt.Sprintf("%s opens %s on public addresses", st.Name(), ports))
}

// noteOpenedRoutes names the routes that stay reachable and lose a guard. An operator who returns to an earlier release has
// not written its guards, and so hears of every other change too.
func noteOpenedRoutes(j *judge, st *Step) (messages []string) {
	for _, c := range j.guardChanges(st) {
		if c.isRemoved {
			messages = append(messages, fmt.Sprintf("warning: %s will no longer be restricted by %s=\n"+
				"  To keep that rule, deploy a file that has this version of %s and that option.", c.route, c.rule, st.Name()))
		} else {
			messages = append(messages, fmt.Sprintf("warning: %s returns to an earlier value of %s=", c.route, c.rule))
		}
	}
	return messages
}

// guardChange is a guard of a route that a step removes, or returns to an earlier value.
type guardChange struct {
	route, rule string
	isRemoved   bool
}

func (j *judge) guardChanges(st *Step) (changes []guardChange) {
	var before []workload.Ingress
	for _, old := range st.previous {
		before = append(before, old.Ingress...)
	}

	// A route may return from another service of the project.
	served := slices.Clone(before)
	for _, key := range slices.Sorted(maps.Keys(j.before)) {
		if other := j.before[key]; key != st.Key && other.ProjectName(key) == st.Spec.ProjectName(st.Key) {
			served = append(served, other.Ingress...)
		}
	}

	for _, route := range slices.Concat(before, st.Spec.Ingress) {
		var old workload.Ingress
		if at := routing.Match(served, route); at >= 0 {
			old = served[at]
		}
		at := routing.Match(st.Spec.Ingress, route)
		if at < 0 {
			continue
		}

		for _, rule := range workload.GuardRules {
			was, next := old.Rule(rule), st.Spec.Ingress[at].Rule(rule)
			returns := next != was && st.Origin == FromCluster

			isRemoved := next == "" && (route.Rule(rule) != "" || returns)
			if isRemoved || returns {
				changes = append(changes, guardChange{route.Name(), rule, isRemoved})
			}
		}
	}
	return changes
}

// networkName is a name that a workload has in one network.
type networkName struct{ network, name string }

// namesOf returns the names under which other workloads reach a workload.
func namesOf(key string, spec *workload.Spec) (names []networkName) {
	if spec.NetworkMode == workload.NetworkHost || spec.NetworkMode == workload.NetworkNone {
		return nil
	}

	for _, network := range spec.JoinedNetworks() {
		names = append(names, networkName{network, nameOf(key)})
		for _, alias := range spec.Aliases {
			if alias.Network == "" || alias.Network == network {
				names = append(names, networkName{network, alias.Name})
			}
		}
	}

	return names
}

// noteSharedNames warns if a workload has a name that another project has in the same network.
func noteSharedNames(j *judge, st *Step) (messages []string) {
	project, own := st.Spec.ProjectName(st.Key), namesOf(st.Key, st.Spec)
	for key, other := range j.after {
		isNotedThere := other.Project < project && FindStep(j.Steps, nameOf(key)) != nil
		if other.Project == "" || other.Project == project || isNotedThere {
			continue
		}

		for _, n := range namesOf(key, other) {
			if slices.Contains(own, n) {
				messages = append(messages, fmt.Sprintf("warning: %s and %s both answer to %s on the network %s\n"+
					"  Each project reaches its own service, but other projects reach either one, and should use the full workload name.",
					project, other.Project, n.name, n.network))
			}
		}
	}

	slices.Sort(messages)
	return messages
}

// checkSourceNetworks finds the networks in which a copy of a project would meet its source.
func checkSourceNetworks(j *judge, st *Step) (messages []string) {
	if j.goal.CopyOf == "" || st.Spec.Runtime != workload.RuntimeOCI { // only a container can choose its networks
		return nil
	}

	isJoined := map[string]bool{}
	for key, spec := range j.before {
		for _, n := range namesOf(key, spec) {
			isJoined[n.network] = isJoined[n.network] || spec.ProjectName(key) == j.goal.CopyOf
		}
	}

	for _, n := range namesOf(st.Key, st.Spec) {
		if isJoined[n.network] {
			messages = append(messages, fmt.Sprintf("warning: the copy shares the network %s with %s, "+
				"so it can reach that project's services and change their data\n"+
				"  To keep them apart, give the copy its own network. In a Compose file, remove the network's `name:`.", n.network, j.goal.CopyOf))
		}
	}
	return messages
}
