package workloads

import (
	"fmt"
	"maps"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// CheckPorts rejects a published port that two workloads would claim once the steps are applied and the removed keys
// deleted. The daemon cannot check that, because one apply may move a port from one workload to another.
func CheckPorts(s *client.Session, steps []Step, removed []string) error {
	if !slices.ContainsFunc(steps, Step.addsPort) {
		return nil
	}

	return s.Check("the published ports", func(host *client.Session) error { return findPortClash(host, steps, removed) })
}

func findPortClash(s *client.Session, steps []Step, removed []string) error {
	status, err := s.Status(false)
	if err != nil || status.ClusterNetwork == nil {
		return err // without the cluster network, placement keeps the claimants apart
	}

	var others []Desired
	for _, service := range status.ClusterNetwork.Services {
		isNamed := func(key string) bool { return client.NameOf(key) == service.Name }
		isReplaced := slices.ContainsFunc(steps, func(st Step) bool { return isNamed(st.Key) })
		if len(service.Published) == 0 || isReplaced || slices.ContainsFunc(removed, isNamed) {
			continue
		}

		at := slices.IndexFunc(status.Workloads, func(w api.WorkloadStatus) bool { return isNamed(w.Key) })
		if at < 0 {
			continue
		}

		held, err := s.Get(status.Workloads[at].Key)
		if err != nil {
			return err
		}

		for _, v := range client.LiveValues(held) {
			if spec, err := workload.Decode(v.Value); err == nil {
				others = append(others, Desired{Key: held.Key, Spec: spec})
			}
		}
	}

	for _, st := range steps {
		if err := checkEdgePorts(status, st); err != nil {
			return err
		}

		for _, other := range others {
			if port, clashes := st.Spec.PortClash(other.Spec); clashes {
				return Rejected(fmt.Sprintf("%s: port %s is already claimed by %s\n"+
					"  Remove the port from that workload, choose another port, or give both ports mode=host.",
					client.NameOf(st.Key), port, client.NameOf(other.Key)))
			}
		}
		others = append(others, st.Desired)
	}

	return nil
}

// checkGroupPorts rejects two services that share volumes, and therefore a host, but need the same port of that host. Only
// one of them could run, and a failover could give the port to either.
func checkGroupPorts(s *client.Session, steps []Step, removed []string) error {
	changed := slices.DeleteFunc(slices.Clone(steps), func(st Step) bool {
		return st.ApplyResult == Unchanged || !needsPortBesideVolumes(st.Spec)
	})
	if len(changed) == 0 {
		return nil
	}

	specs, err := StoredSpecs(s)
	if err != nil {
		return err
	}

	for _, key := range removed {
		delete(specs, key)
	}
	for _, st := range steps {
		delete(specs, st.Replaces)
		specs[st.Key] = st.Spec
	}

	for _, key := range slices.Sorted(maps.Keys(specs)) {
		for _, st := range changed {
			if err := checkGroupMember(st.Desired, key, specs[key]); err != nil {
				return err
			}
		}
	}

	return nil
}

// checkGroupMember returns an error if d shares volumes with the workload under key, and cannot run beside it.
func checkGroupMember(d Desired, key string, other *workload.Spec) error {
	if key == d.Key || !needsPortBesideVolumes(other) || other.GroupName(key) != d.Spec.GroupName(d.Key) {
		return nil
	}

	together := fmt.Sprintf("%s and %s share volumes, so they run on one host", client.NameOf(d.Key), client.NameOf(key))
	if port, clashes := d.Spec.HostPortClash(other); clashes {
		return Rejected(fmt.Sprintf("%s, where only one of them can publish port %s\n"+
			"  Choose another host port for one of them.", together, port))
	}

	bothOnHostNetwork := d.Spec.NetworkMode == workload.NetworkHost && other.NetworkMode == workload.NetworkHost
	if bothOnHostNetwork && d.Spec.HostNetwork == other.HostNetwork {
		return Rejected(fmt.Sprintf("%s, where only one of them can use the host_network grant %s\n"+
			"  Give each of them a grant of its own.", together, other.HostNetwork))
	}

	return nil
}

// needsPortBesideVolumes reports whether a workload keeps a port of its volumes' host for good. A job releases its ports.
func needsPortBesideVolumes(spec *workload.Spec) bool {
	publishes := slices.ContainsFunc(spec.Ports, func(p workload.Port) bool { return p.Host != 0 })
	return len(spec.Volumes) > 0 && !spec.Job && (publishes || spec.NetworkMode == workload.NetworkHost)
}

// checkEdgePorts rejects a port with mode=host that an edge has on every host, because its container could start nowhere.
func checkEdgePorts(status *api.Status, st Step) error {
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
			return Rejected(fmt.Sprintf("%s: the edge listens on port %d of every host\n"+
				"  To share port 80 or 443 with the edge, remove mode=host (`mode: host` in a Compose file).",
				client.NameOf(st.Key), port.Host))
		}
	}

	return nil
}

// addsPort reports whether a step publishes a port that its workload does not have yet.
func (st Step) addsPort() bool {
	var current []workload.Port
	for _, v := range client.LiveValues(st.held) {
		if old, err := workload.Decode(v.Value); err == nil {
			current = append(current, old.Ports...)
		}
	}
	return slices.ContainsFunc(st.Spec.Ports, func(p workload.Port) bool { return p.Host != 0 && !slices.Contains(current, p) })
}
