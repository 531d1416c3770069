package workloads

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/output"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// measureTimeout is how long apply waits for the round trips of cells that have just joined or changed their policy.
const measureTimeout = 5 * time.Second

// volumeGroup is the workloads of one apply that share volumes.
type volumeGroup struct {
	name    string
	members []*Desired
}

func volumeGroupsOf(all []Desired) (groups []volumeGroup) {
	members := map[string][]*Desired{}
	for i := range all {
		if d := &all[i]; len(d.Spec.Volumes) > 0 {
			name := d.Spec.GroupName(d.Key)
			members[name] = append(members[name], d)
		}
	}

	for _, name := range slices.Sorted(maps.Keys(members)) {
		groups = append(groups, volumeGroup{name, members[name]})
	}

	return groups
}

// chooseReplication gives each group of volumes one kind, and records it in the specs. A group that exists keeps its
// kind. stored holds the cluster's workloads by key.
func chooseReplication(readStatus func() (*api.Status, error), status *api.Status, stored map[string]*workload.Spec, all []Desired) error {
	deadline := time.Now().Add(measureTimeout)
	for _, g := range volumeGroupsOf(all) {
		kind, err := g.requestedKind()
		if err != nil {
			return err
		}

		existing := g.existingKind(status, stored)
		switch {
		case existing != workload.ReplicationDefault:
			kind = cmp.Or(kind, existing)
		case kind == workload.ReplicationDefault:
			status, err = g.awaitMeasurements(readStatus, status, deadline)
			if err != nil {
				return err
			}
			kind = g.chooseKind(status)
		case kind == workload.ReplicationSync:
			if p, isKnown := g.price(status); isKnown && !p.isNear() {
				d := g.members[0]
				d.addNote("%s: the new volume %s is synchronous\n  %v", client.NameOf(d.Key), g.name, p)
			}
		}

		if kind == workload.ReplicationSync {
			if err := g.makeSynchronous(); err != nil {
				return err
			}
		}
	}

	return nil
}

// requestedKind returns the kind that the files name, if they do.
func (g volumeGroup) requestedKind() (kind workload.Replication, err error) {
	var first *Desired
	for _, d := range g.members {
		switch {
		case d.Spec.Replication == workload.ReplicationDefault:
		case first == nil:
			first = d
			kind = d.Spec.Replication
		case d.Spec.Replication != kind:
			return kind, Rejected(fmt.Sprintf("%s: %s says `replication %v`, but shares volumes with %s, "+
				"which says `replication %v`\n"+
				"  Use the same setting for workloads that share volumes.",
				d.Place, client.NameOf(d.Key), d.Spec.Replication, client.NameOf(first.Key), kind))
		}
	}

	return kind, nil
}

// existingKind returns the kind of the group's volumes or stored workloads, if it has any.
func (g volumeGroup) existingKind(status *api.Status, stored map[string]*workload.Spec) workload.Replication {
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

	for _, key := range slices.Sorted(maps.Keys(stored)) {
		if spec := stored[key]; len(spec.Volumes) > 0 && spec.GroupName(key) == g.name {
			return kindOf(spec.IsSync())
		}
	}

	return workload.ReplicationDefault
}

// awaitMeasurements returns a newer status if the choice would otherwise depend on a round trip that the cells have not
// had the time to measure.
func (g volumeGroup) awaitMeasurements(readStatus func() (*api.Status, error), status *api.Status, deadline time.Time,
) (_ *api.Status, err error) {
	isSettled := func() bool {
		hasNoChoice := g.snapshotSetting() != "" || len(replicaCells(status)) < 3 || len(g.ownerCells(status)) == 0
		if hasNoChoice || !time.Now().Before(deadline) {
			return true
		}

		// A first measurement is often too long, so only an acceptable one is final.
		p, isKnown := g.price(status)
		return isKnown && p.isAffordable() && isMeasured(status)
	}
	if isSettled() {
		return status, nil
	}

	err = client.Poll(context.Background(), 250*time.Millisecond, func() (_ bool, err error) {
		status, err = readStatus() // from several hosts
		return err == nil && isSettled(), err
	})

	return status, err
}

// chooseKind chooses the kind of a new group, and tells the operator.
func (g volumeGroup) chooseKind(status *api.Status) workload.Replication {
	d := g.members[0]
	p, isKnown := g.price(status)
	var reason string
	switch replicas, owners := replicaCells(status), g.ownerCells(status); {
	case g.snapshotSetting() != "":
		reason = g.snapshotSetting()
	case len(replicas) < 3:
		reason = client.SyncShortage(status)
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
		if absent := namesOfDownCells(status, replicas); len(replicas)-len(absent) < 3 {
			promise = ", but cannot start until three of its hosts are up (waiting for " + strings.Join(absent, ", ") + ")"
		} else if len(owners) == 1 {
			promise = ", but cannot fail over while only one host can run the workload"
		}

		d.addNote("%s: the new volume %s is synchronous%s\n  %v", client.NameOf(d.Key), g.name, promise, p)
		return workload.ReplicationSync
	}

	cause, remedy, hasRemedy := strings.Cut(reason, output.Detail)
	d.addNote("%s: the new volume %s is replicated by snapshots", client.NameOf(d.Key), g.name)
	d.addNote("  A failover loses the writes since the last snapshot.\n  Replication is not synchronous, because %s.", cause)
	if hasRemedy {
		d.addNote("  %s", remedy)
	}
	return workload.ReplicationSnapshot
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
			return client.NameOf(d.Key) + " has " + setting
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
			return Rejected(fmt.Sprintf("%s: the volumes of %s share one device\n  Give size= to all of them or to none.",
				d.Place, client.NameOf(d.Key)))
		}
		var err error
		d.Spec.Replication = workload.ReplicationSync
		d.Encoded, err = workload.Encode(d.Spec)
		if err != nil {
			return Rejected(fmt.Sprintf("%s: %s has the synchronous volume %s: %v", d.Place, client.NameOf(d.Key), g.name, err))
		}
	}

	return nil
}

// namesOfDownCells returns the names of those cells that are down.
func namesOfDownCells(status *api.Status, cells []*api.CellInfo) (names []string) {
	for _, cell := range cells {
		if cell.State != api.MemberAlive {
			names = append(names, client.CellName(status, cell.ID))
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
		return slices.ContainsFunc(g.members, func(d *Desired) bool { return !couldRun(cell, d.Spec) })
	})
}

// couldRun applies the conditions of placement that are properties of the host, and ignores its present state.
func couldRun(cell *api.CellInfo, spec *workload.Spec) bool {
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
