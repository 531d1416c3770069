package plan

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// volumeGroup is the workloads of one goal that share volumes.
type volumeGroup struct {
	name    string
	members []*Step
}

func volumeGroupsOf(steps []*Step) (groups []volumeGroup) {
	members := map[string][]*Step{}
	for _, d := range steps {
		if len(d.Spec.Volumes) > 0 {
			name := d.Spec.GroupName(d.Key)
			members[name] = append(members[name], d)
		}
	}

	for _, name := range slices.Sorted(maps.Keys(members)) {
		groups = append(groups, volumeGroup{name, members[name]})
	}

	return groups
}

// chooseReplication gives a group of volumes one kind, and records it in the specs. A group that exists keeps its kind.
func (p *planner) chooseReplication(g volumeGroup) {
	status, first := p.view.Status, g.members[0]
	kind, err := g.requestedKind()
	if err != nil {
		p.refuse(CodeInvalid, first.Key, "%v", err)
		return
	}

	var description string
	switch existing := g.existingKind(status, p.usersOf(g.name)); {
	case existing != workload.ReplicationDefault:
		kind = cmp.Or(kind, existing)
	case kind == workload.ReplicationDefault:
		kind, description = g.chooseKind(status)
		p.IsProvisional = p.IsProvisional || !g.isSettled(status)
	case kind == workload.ReplicationSync:
		if price, isKnown := g.price(status); isKnown && !price.isNear() {
			description = fmt.Sprint("is synchronous", detail, price)
		}
	}

	if description != "" {
		p.note(CodeNewVolume, first, nil, fmt.Sprintf("%s: the new volume %s %s", first.Name(), g.name, description))
	}
	if kind != workload.ReplicationSync {
		return
	}
	if err := g.makeSynchronous(); err != nil {
		p.refuse(CodeInvalid, first.Key, "%v", err)
	}
}

// requestedKind returns the kind that the files name, if they do.
func (g volumeGroup) requestedKind() (kind workload.Replication, err error) {
	var first *Step
	for _, d := range g.members {
		switch {
		case d.Spec.Replication == workload.ReplicationDefault:
		case first == nil:
			first = d
			kind = d.Spec.Replication
		case d.Spec.Replication != kind:
			return kind, fmt.Errorf("%s: %s says `replication %v`, but shares volumes with %s, "+
				"which says `replication %v`\n"+
				"  Use the same setting for workloads that share volumes.",
				d.Place, nameOf(d.Key), d.Spec.Replication, nameOf(first.Key), kind)
		}
	}

	return kind, nil
}

// existingKind returns the kind of the group's volumes or stored workloads, if it has any.
func (g volumeGroup) existingKind(status *api.Status, users []*workload.Spec) workload.Replication {
	kindOf := func(isSync bool) workload.Replication {
		if isSync {
			return workload.ReplicationSync
		}
		return workload.ReplicationSnapshot
	}

	existing := map[workload.Replication]bool{}
	for _, v := range status.Volumes {
		if strings.TrimRight(v.Name, "0123456789") == g.name+"-" && len(v.Replicas) > 0 {
			existing[kindOf(v.Replication == api.ReplicationSync)] = true
		}
	}

	// The data outranks a stored workload, which may have been applied by a cell that did not know of it.
	if len(existing) == 1 {
		return kindOf(existing[workload.ReplicationSync])
	}

	if len(users) > 0 {
		return kindOf(users[0].IsSync())
	}
	return workload.ReplicationDefault
}

// isSettled reports whether further measurements of round trips could not change the kind of a new group.
func (g volumeGroup) isSettled(status *api.Status) bool {
	hasNoChoice := g.snapshotSetting() != "" || len(replicaCells(status)) < 3 || len(g.ownerCells(status)) == 0
	if hasNoChoice {
		return true
	}

	// A first measurement is often too long, so only an acceptable one is final.
	p, isKnown := g.price(status)
	return isKnown && p.isAffordable() && isMeasured(status)
}

// chooseKind chooses the kind of a new group, and describes it to the operator.
func (g volumeGroup) chooseKind(status *api.Status) (kind workload.Replication, description string) {
	p, isKnown := g.price(status)
	var reason string
	switch replicas, owners := replicaCells(status), g.ownerCells(status); {
	case g.snapshotSetting() != "":
		reason = g.snapshotSetting()
	case len(replicas) < 3:
		reason = syncShortage(status)
	case len(owners) == 0:
		reason = "no host that allows synchronous volumes can run the workload"
	case !isKnown:
		reason = "the hosts have not measured their round trips to each other\n  Test the connections with `colloid network check`."
	case !p.isAffordable():
		reason = fmt.Sprintf("each fsync would wait for a round trip of %d ms\n"+
			"  To accept that delay, set `replication sync`.", p.usual.Milliseconds())
	default:
		promise := "\n  Data saved with fsync survives a failover. Other writes from about the last " + g.unsyncedPeriod() +
			" can be lost, as in a power cut."
		if absent := namesOfDownCells(replicas); len(replicas)-len(absent) < 3 {
			promise = ", but cannot start until three of its hosts are up (waiting for " + strings.Join(absent, ", ") + ")"
		} else if len(owners) == 1 {
			promise = ", but cannot fail over while only one host can run the workload"
		}

		return workload.ReplicationSync, fmt.Sprint("is synchronous", promise, detail, p)
	}

	cause, remedy, hasRemedy := strings.Cut(reason, detail)
	description = "is replicated by snapshots\n  A failover loses the writes since the last snapshot.\n" +
		"  Replication is not synchronous, because " + cause + "."
	if hasRemedy {
		description += detail + remedy
	}
	return workload.ReplicationSnapshot, description
}

// unsyncedPeriod returns for how long a synchronous volume may leave data in its owner's memory alone.
func (g volumeGroup) unsyncedPeriod() string {
	for _, d := range g.members {
		if slices.ContainsFunc(d.Spec.Volumes, func(v workload.Volume) bool { return !v.NoWriteBack }) {
			return "5 seconds"
		}
	}
	return "30 seconds"
}

// snapshotSetting describes a setting that rules out a synchronous volume, or returns "".
func (g volumeGroup) snapshotSetting() string {
	for _, d := range g.members {
		if setting := d.Spec.SnapshotSetting(); setting != "" {
			return nameOf(d.Key) + " has " + setting
		}
	}

	if g.isPartlySized() {
		return "only some of the workload's volumes have size="
	}

	return ""
}

func (g volumeGroup) isPartlySized() bool {
	sizes := map[string]uint32{}
	for _, d := range g.members {
		for _, v := range d.Spec.Volumes {
			sizes[v.Name] = max(sizes[v.Name], v.SizeMiB)
		}
	}
	sorted := slices.Sorted(maps.Values(sizes))
	return sorted[0] == 0 && sorted[len(sorted)-1] > 0
}

func (g volumeGroup) makeSynchronous() error {
	for _, d := range g.members {
		if g.isPartlySized() {
			return fmt.Errorf("%s: the volumes of %s share one device\n  Give size= to all of them or to none.", d.Place, d.Name())
		}

		d.Spec.Replication = workload.ReplicationSync
		if err := d.Spec.Validate(); err != nil {
			return fmt.Errorf("%s: %s has the synchronous volume %s: %w", d.Place, d.Name(), g.name, err)
		}
	}

	return nil
}

// namesOfDownCells returns the names of those cells that are down.
func namesOfDownCells(cells []*api.CellInfo) (names []string) {
	for _, cell := range cells {
		if cell.State != api.MemberAlive {
			names = append(names, cmp.Or(cell.Hostname, cell.ID))
		}
	}
	return names
}

// replicaCells returns the cells that allow synchronous volumes. Those that are down or drained count, because a volume
// keeps its kind long after a host's maintenance.
func replicaCells(status *api.Status) (cells []*api.CellInfo) {
	for i := range status.Cells {
		cell := &status.Cells[i]
		isRetiring := cell.Revoked || cell.State == api.MemberLeaving
		if !isRetiring && slices.Contains(status.SyncCells, cell.ID) {
			cells = append(cells, cell)
		}
	}
	return cells
}

// ownerCells returns those of replicaCells that could run the group.
func (g volumeGroup) ownerCells(status *api.Status) []*api.CellInfo {
	return slices.DeleteFunc(replicaCells(status), func(cell *api.CellInfo) bool {
		return slices.ContainsFunc(g.members, func(d *Step) bool { return !CouldRun(cell, d.Spec) })
	})
}

// CouldRun applies the conditions of placement that are properties of the host, and ignores its present state.
func CouldRun(cell *api.CellInfo, spec *workload.Spec) bool {
	for _, constraint := range spec.Constraints {
		value, isSet := cell.Labels[constraint.Label]
		if !isSet && constraint.Label == "hostname" {
			value = cell.Hostname
			isSet = true
		}
		if matches := isSet && value == constraint.Value; matches == constraint.Negate {
			return false
		}
	}

	if slices.ContainsFunc(spec.HostMounts, func(m workload.HostMount) bool { return m.Host != "" && m.Host != cell.Hostname }) {
		return false
	}

	// A cell lists no runtime while its runnerd is down.
	hasRuntime := len(cell.Runtimes) == 0 || slices.Contains(cell.Runtimes, spec.Runtime.String())
	isForbidden := slices.Contains(cell.Forbidden, spec.Runtime.String())
	return hasRuntime && !isForbidden && (spec.Architecture == "" || spec.Architecture == cell.Arch)
}

// syncShortage explains why fewer than three cells accept synchronous volumes, and gives the remedy.
func syncShortage(status *api.Status) string {
	hosts := 0
	for _, cell := range status.Cells {
		if !cell.Revoked && cell.State != api.MemberLeaving && cell.State != api.MemberGone {
			hosts++
		}
	}

	if hosts < 3 {
		return fmt.Sprintf("synchronous volumes need three hosts, and the cluster has %d\n"+
			"  Add hosts with `colloid cells add HOST`. The third host may be small and far away.", hosts)
	}
	return "fewer than three hosts accept synchronous volumes\n" +
		"  Run `colloid cluster policy add mountd 'sync_volumes true' --replace`, and check each host with `colloid doctor`."
}
