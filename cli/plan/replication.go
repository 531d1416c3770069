package plan

import (
	"cmp"
	"errors"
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
	existing := g.existingKind(status, p.view.usersOf(g.name))
	isChosen := cmp.Or(kind, existing) == workload.ReplicationDefault
	switch {
	case existing != workload.ReplicationDefault:
		kind = cmp.Or(kind, existing)
	case isChosen:
		kind, description, err = g.chooseKind(status)
		if err != nil {
			p.IsProvisional = true
			p.refuse(CodeInvalid, first.Key, "%s: cannot create volume %s: %v", first.Name(), g.name, err)
			return
		}
	case kind == workload.ReplicationSync:
		if price, isKnown := g.price(status); isKnown && !price.isNear() {
			description = fmt.Sprint("is synchronous", detail, price)
		}
	}

	if err := g.adopt(kind); err != nil {
		if isChosen && kind == workload.ReplicationSync {
			err = fmt.Errorf("%w%s", err, snapshotRemedy)
		}
		p.refuse(CodeInvalid, first.Key, "%v", err)
		return
	}
	if description != "" {
		p.note(CodeNewVolume, first, nil, fmt.Sprintf("%s: the new volume %s %s", first.Name(), g.name, description))
	}
}

const snapshotRemedy = detail + "For a volume that is copied in the background, set `replication snapshot`. " +
	"A failover then loses the latest writes."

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

// chooseKind chooses the kind of a new group, and describes it to the operator. The group is synchronous unless no host allows
// that. If the hosts' refusals would leave it without an owner or without a second copy, the operator has to choose.
func (g volumeGroup) chooseKind(status *api.Status) (kind workload.Replication, description string, err error) {
	members, replicas := memberCells(status), replicaCells(status)
	var reasons string
	for _, cell := range members {
		if reason := status.SyncRefusals[cell.ID]; reason != "" {
			reasons += detail + nameOfCell(cell) + ": " + reason
		}
	}

	const allow = detail + "To allow them, run `colloid cluster policy add mountd 'sync_volumes true' --replace`, " +
		"and check each host with `colloid doctor`."
	remedy := cmp.Or(reasons, allow) + snapshotRemedy
	switch {
	case len(replicas) == 0 && reasons == "":
		return workload.ReplicationSnapshot, "is replicated by snapshots\n  A failover loses the writes since the last snapshot, " +
			"because no host allows synchronous volumes." + allow, nil
	case len(replicas) == 0:
		return kind, "", errors.New("no host accepts synchronous volumes at present" + remedy)
	case len(g.ownerCells(status)) == 0 && slices.ContainsFunc(members, g.couldRunOn):
		return kind, "", errors.New("no host that can run the workload accepts synchronous volumes" + remedy)
	case len(replicas) == 1 && len(members) > 1 && g.factor() > 1:
		return kind, "", fmt.Errorf("only %s accepts synchronous volumes, so the volume would have one copy%s\n"+
			"  To accept one copy, set `replication sync`.", nameOfCell(replicas[0]), remedy)
	}

	description = "is synchronous" + g.promise(status)
	if price, isKnown := g.price(status); isKnown {
		description += fmt.Sprint(detail, price)
	}
	return workload.ReplicationSync, description, nil
}

// factor returns the number of replicas that the group asks for.
func (g volumeGroup) factor() (factor int) {
	for _, d := range g.members {
		factor = max(factor, int(d.Spec.ReplicationFactor))
	}
	return cmp.Or(factor, workload.ReplicationFactorDefault)
}

// promise continues the sentence that announces a new synchronous volume.
func (g volumeGroup) promise(status *api.Status) string {
	members := memberCells(status)
	absent := namesOfDownCells(members)
	switch {
	case 2*len(absent) >= len(members): // the volume might exist on the others
		return ", but waits until " + strings.Join(absent, " or ") + " returns or is removed"
	case g.factor() == 1:
		return ", and has one copy"
	case len(members) == 1:
		return ", and has one copy until you add a host"
	case len(g.ownerCells(status)) == 1:
		return ", but cannot fail over while only one host can run the workload"
	}

	return "\n  Data saved with fsync survives a failover. Other writes from about the last " + g.unsyncedPeriod() +
		" can be lost, as in a power cut."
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

// adopt checks that the members' settings fit a kind. It records a synchronous kind in their specs, where no kind means snapshots.
func (g volumeGroup) adopt(kind workload.Replication) error {
	for _, d := range g.members {
		adjective := "snapshot"
		if kind == workload.ReplicationSync {
			adjective = "synchronous"
			d.Spec.Replication = kind
		}
		if d.Spec.IsSync() && g.isPartlySized() {
			return fmt.Errorf("%s: the volumes of %s share one device\n  Give size= to all of them or to none.", d.Place, d.Name())
		}

		explicit := *d.Spec
		explicit.Replication = kind
		if err := explicit.Validate(); err != nil {
			return fmt.Errorf("%s: %s has the %s volume %s: %w", d.Place, d.Name(), adjective, g.name, err)
		}
	}

	return nil
}

func nameOfCell(cell *api.CellInfo) string { return cmp.Or(cell.Hostname, cell.ID) }

// namesOfDownCells returns the names of those cells that are down.
func namesOfDownCells(cells []*api.CellInfo) (names []string) {
	for _, cell := range cells {
		if cell.State != api.MemberAlive {
			names = append(names, nameOfCell(cell))
		}
	}
	return names
}

// memberCells returns the cells that stay in the cluster. Those that are down or drained count, because a volume keeps its kind
// long after a host's maintenance.
func memberCells(status *api.Status) (cells []*api.CellInfo) {
	for i, cell := range status.Cells {
		if !cell.Revoked && cell.State != api.MemberLeaving && cell.State != api.MemberGone {
			cells = append(cells, &status.Cells[i])
		}
	}
	return cells
}

// replicaCells returns those of memberCells that accept synchronous volumes. The last word of a host that has shut down is a
// refusal, which says nothing about its return.
func replicaCells(status *api.Status) []*api.CellInfo {
	return slices.DeleteFunc(memberCells(status), func(cell *api.CellInfo) bool {
		hasShutDown := cell.State != api.MemberAlive && status.SyncRefusals[cell.ID] != ""
		return !hasShutDown && !slices.Contains(status.SyncCells, cell.ID)
	})
}

// ownerCells returns those of replicaCells that could run the group.
func (g volumeGroup) ownerCells(status *api.Status) []*api.CellInfo {
	return slices.DeleteFunc(replicaCells(status), func(cell *api.CellInfo) bool { return !g.couldRunOn(cell) })
}

func (g volumeGroup) couldRunOn(cell *api.CellInfo) bool {
	return !slices.ContainsFunc(g.members, func(d *Step) bool { return !CouldRun(cell, d.Spec) })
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
