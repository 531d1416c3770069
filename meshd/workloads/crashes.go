package workloads

import (
	"maps"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/meshd/workloads/runstate"
)

// A program can work on one host and crash on another, as MongoDB does on a CPU without AVX. A stateless service is then
// simply tried elsewhere. A service with synchronous volumes moves too, but more cautiously: its data is the likelier
// cause, and that moves along. Each host on which it has failed publishes a schema.CrashMark, and is not tried again while
// the mark lasts.

const (
	// crashMemory is how long a mark lasts.
	crashMemory = 24 * time.Hour
	// exitsMin is the number of exits from which an instance counts as one that keeps exiting.
	exitsMin = 2
)

// hasBeenGood reports whether a spec is that of the last good revision, or differs from it only by `colloid restart` or `down`.
func (v *views) hasBeenGood(view *workloadView, spec *workload.Spec) bool {
	good, exists := v.rollout(view).revisions[schema.RolloutGood]
	if !exists || good.spec.RestoreID != spec.RestoreID {
		return false
	}

	original := *spec
	original.Recreation = good.spec.Recreation
	return good.spec.LayerDigest() == original.LayerDigest()
}

// keepsExiting reports whether an instance is between two attempts, for a reason that another host may not have. Its
// memory limit would be the same there.
func (l *localInstance) keepsExiting() bool {
	hitsItsLimit := l.spec.MemoryMiB != 0 && l.actual.OOMKills > l.streak.oomKills
	isBetweenAttempts := l.exists() && l.actual.State == runstate.Backoff
	return isBetweenAttempts && l.actual.Restarts >= exitsMin && !hitsItsLimit
}

// noteLaunch learns from a report of runnerd whether this host can launch programs at all. It counts as unable from its failure to
// launch a good revision until any instance becomes ready.
func (sv *supervisor) noteLaunch(view *workloadView, l *localInstance, next *runstate.Actual) {
	wasLaunching := l.exists() && (l.actual.State == runstate.Starting || l.actual.State == runstate.Backoff)
	hasFailed := next.Restarts > l.actual.Restarts && next.ExitCode == runstate.ExitUnknown
	switch {
	case wasLaunching && next.State == runstate.Ready:
		sv.cannotLaunch = false
	case wasLaunching && hasFailed && sv.views.hasBeenGood(view, l.spec):
		sv.cannotLaunch = true
	}
}

// blameHost marks this host as a possible cause of an instance's lasting failure, if it is one.
func (fs *failures) blameHost(view *workloadView, l *localInstance) {
	isMovable := view.isMovableService() && view.hasVolumes() && view.volumeDemand().IsSync()
	if !isMovable || !l.keepsExiting() {
		return
	}

	// A new version is the likelier cause of its failure, unless the host cannot launch the good ones either.
	isHostBroken := fs.cannotLaunch && l.actual.ExitCode == runstate.ExitUnknown
	if !isHostBroken && !fs.views.hasBeenGood(view, l.spec) {
		return
	}
	if hasVolumes, _, _ := fs.ownership.gate(view, l.slot); !hasVolumes {
		return // nothing could run without them
	}

	l.streak.blamesHost = true
	if !fs.views.hasCrashedOn(fs.self, tenant{view: view, spec: l.spec}) {
		mark := schema.CrashMark{Digest: l.spec.LayerDigest(), Time: fs.host.Wall().Unix()}
		fs.host.Publish(crashKey(view, fs.self), schema.AppendCrashMark(nil, mark))
	}
}

func crashKey(view *workloadView, cell wire.CellID) string {
	return schema.RolloutKey(view.name, schema.RolloutCrashed+hex64(uint64(cell)))
}

// expireCrashMarks deletes the marks that have lasted for crashMemory. Clocks differ, so a cell that is up decides for itself.
func (h *history) expireCrashMarks(view *workloadView) {
	marks := h.views.rollout(view).crashed
	for _, cell := range slices.Sorted(maps.Keys(marks)) {
		age := h.host.Wall().Sub(time.Unix(marks[cell].Time, 0)).Abs()
		if age >= crashMemory && (cell == h.self || !h.member(cell).InService) {
			h.host.Publish(crashKey(view, cell), nil)
		}
	}
}

// HasCrashedOn reports whether a cell has a mark for a user of a replica's volumes.
func (o *Orchestrator) HasCrashedOn(key string, slot uint16, cell wire.CellID) bool {
	view := o.views.workloads[key]
	return view != nil && o.views.hasCrashedOn(cell, o.tenancy.tenants(view, slot, currentRevisions)...)
}

// hasCrashedOn reports whether a cell has a mark for one of the tenants.
func (v *views) hasCrashedOn(cell wire.CellID, tenants ...tenant) bool {
	return slices.ContainsFunc(tenants, func(t tenant) bool {
		mark, exists := v.rollout(t.view).crashed[cell]
		return exists && mark.Digest == t.spec.LayerDigest()
	})
}

// crashesHere reports whether one of the tenants of a slot keeps exiting on this cell, and a move would interrupt no other.
func crashesHere(slot uint16, tenants []tenant) (crashes bool) {
	for _, t := range tenants {
		if isPinned(t.spec) || t.view.restoring != nil || t.view.frozen {
			return false
		}

		for _, l := range t.view.local {
			if l.slot != slot || !l.exists() {
				continue
			}

			// A start may be a database's long recovery. Only one that follows repeated exits is taken for part of a loop.
			isStarting := l.actual.State == runstate.Starting && l.actual.Restarts < exitsMin
			if isStarting || l.actual.State == runstate.Ready || l.actual.State == runstate.Unready {
				return false
			}
			crashes = crashes || (l.streak.blamesHost && l.keepsExiting())
		}
	}

	return crashes
}

// hostsAfterCrashes returns the cells to which the tenants of a slot could move, because one keeps exiting here. Those are the
// replicas' hosts that have not been tried. Once all have been, only the host of the project is left.
func (ty *tenancy) hostsAfterCrashes(view *workloadView, slot uint16, tenants []tenant) []wire.CellID {
	// The mark also tells the rest of the project that it need not go along.
	if !ty.views.hasCrashedOn(ty.self, tenants...) || !crashesHere(slot, tenants) {
		return nil
	}

	hosts := slices.DeleteFunc(ty.hostsFor(view.key, slot), func(cell wire.CellID) bool {
		return cell == ty.self || !ty.ownership.volumes.IsInSync(view.key, slot, cell)
	})
	untried := slices.DeleteFunc(slices.Clone(hosts), func(cell wire.CellID) bool { return ty.views.hasCrashedOn(cell, tenants...) })
	if home := ty.hostOfOthers(view); len(untried) == 0 && slices.Contains(hosts, home) {
		return []wire.CellID{home}
	}
	return untried
}

// hostOfOthers returns the cell of the longest-serving member of a workload's project, apart from its own group, or 0.
func (ty *tenancy) hostOfOthers(view *workloadView) (host wire.CellID) {
	var oldest uint64
	for _, member := range ty.colocationOf(ty.views.homeProject(view)).members {
		if member.group == view.group || member.isJob() {
			continue
		}

		for cell, instance := range member.instancesOf(0) {
			if ty.serves(member, 0, cell) && (host == 0 || instance.Since < oldest) {
				host, oldest = cell, instance.Since
			}
		}
	}

	return host
}

// hasCrashedEverywhere reports whether a workload has been tried on several cells, and on all that have its data.
func (ty *tenancy) hasCrashedEverywhere(view *workloadView) bool {
	isUntried := func(c *placement.Cell) bool {
		return ty.ownership.volumes.IsInSync(view.key, 0, c.ID) && !ty.views.hasCrashedOn(c.ID, view.asTenant())
	}

	hasMoved := view.hasVolumes() && len(ty.views.rollout(view).crashed) > 1
	return hasMoved && !slices.ContainsFunc(slices.Concat(ty.cells.cluster.Live, ty.cells.cluster.Absent), isUntried)
}
