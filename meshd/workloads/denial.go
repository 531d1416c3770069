package workloads

import (
	"cmp"
	"maps"
	"slices"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/placement"
	"colloid.net/meshd/workloads/runstate"
)

// denialBackoffMax is the maximum lifetime of a denial that blocks a replica, in sweeps.
const denialBackoffMax = 16

// denial is a cell's report that its host refuses a workload, or that the workload kept failing there.
type denial struct {
	cell wire.CellID
	*schema.CellDenial
}

func (d denial) refuses(digest uint64) bool {
	refusesLatest := d.Digest == digest && d.Failure == 0
	return refusesLatest || slices.Contains(d.Earlier, digest)
}

// denialAge is the retry backoff of this cell's denial, in sweeps.
type denialAge struct {
	digest  uint64
	left    int // until the denial is withdrawn
	backoff int
}

// countSweep counts one sweep, and reports whether the denial is due to be withdrawn. The wait then doubles. It starts
// again at one sweep when the desired revision, given by its digest, changes.
func (a *denialAge) countSweep(digest uint64) (expired bool) {
	if a.digest != digest {
		*a = denialAge{digest: digest, left: 1, backoff: 1}
	}

	a.left--
	if a.left > 0 {
		return false
	}

	a.backoff = min(2*a.backoff, denialBackoffMax)
	a.left = a.backoff
	return true
}

// denials tracks which hosts refuse which revisions.
type denials struct {
	*localCell
	runner    *runnerState
	views     *views
	queue     *queue
	archive   *archive
	ownership *ownership
}

// viewDenial mirrors a cell's denial after its key has changed, and queues the workloads that it affects.
func (ds *denials) viewDenial(key string) {
	cell, name, ok := schema.SplitDeny(key)
	if !ok {
		return
	}

	list := slices.DeleteFunc(ds.views.denials[name], func(d denial) bool { return d.cell == cell })
	value, _ := ds.host.Value(key)
	if parsed, err := schema.ParseCellDenial(value); err == nil {
		list = append(list, denial{cell, &parsed})
		slices.SortFunc(list, func(a, b denial) int { return cmp.Compare(a.cell, b.cell) })
	}

	ds.views.denials[name] = list
	if len(list) == 0 {
		delete(ds.views.denials, name)
	}

	for _, kind := range workloadKinds {
		if view := ds.views.all[kind+name]; view != nil {
			ds.queue.enqueue(view)
			ds.queue.enqueueNeighbours(view)
		}
	}
}

// ownDenial returns this cell's denial of a workload name, or nil.
func (ds *denials) ownDenial(name string) *schema.CellDenial {
	for _, d := range ds.views.denials[name] {
		if d.cell == ds.self {
			return d.CellDenial
		}
	}
	return nil
}

// refusals returns the denials of the hosts that refuse a revision.
func (ds *denials) refusals(view *workloadView, digest uint64) (list []denial) {
	for _, d := range ds.views.denials[view.name] {
		if d.KeyHash == view.hash && d.refuses(digest) {
			list = append(list, d)
		}
	}
	return list
}

func (ds *denials) hasRefused(view *workloadView, cell wire.CellID, digest uint64) bool {
	return slices.ContainsFunc(ds.refusals(view, digest), func(d denial) bool { return d.cell == cell })
}

// failuresOf returns the reports of the cells where a revision kept failing, oldest first.
func (ds *denials) failuresOf(view *workloadView, digest uint64) (list []denial) {
	for _, d := range ds.views.denials[view.name] {
		if d.KeyHash == view.hash && d.Digest == digest && d.Failure != 0 {
			list = append(list, d)
		}
	}
	slices.SortStableFunc(list, func(a, b denial) int { return cmp.Compare(a.Failure, b.Failure) })
	return list
}

// deny tells the cluster that this host refuses a revision.
func (ds *denials) deny(view *workloadView, digest uint64, reason string) {
	ds.publishDenial(view, schema.CellDenial{Digest: digest, Reason: reason})
}

// publishDenial publishes a denial that also keeps the earlier refusals, so that two revisions do not take turns in
// being tried here.
func (ds *denials) publishDenial(view *workloadView, d schema.CellDenial) {
	key := schema.DenyKey(ds.self, view.name)
	value, _ := ds.host.Value(key)
	if before, err := schema.ParseCellDenial(value); err == nil && before.KeyHash == view.hash {
		// The previous denial is kept only if it was a refusal, and not the report of a failure.
		d.Earlier = before.Earlier
		if before.Failure == 0 {
			d.Earlier = slices.Insert(d.Earlier, 0, before.Digest)
		}
		d.Earlier = slices.DeleteFunc(d.Earlier, func(digest uint64) bool { return digest == d.Digest })
	}

	d.KeyHash = view.hash
	ds.host.Publish(key, schema.AppendCellDenial(nil, d))
}

// reviewDenial withdraws this cell's denial with exponential backoff so that the workload is retried: a missing image
// or file may have appeared. It runs once per sweep.
func (ds *denials) reviewDenial(view *workloadView) {
	d, plan := ds.ownDenial(view.name), &view.plan
	if d == nil || d.KeyHash != view.hash || !ds.runner.listed {
		return
	}

	// A denial is a refusal by the host or the report of a failure. Both also carry the refusals of earlier revisions.
	reportsFailure := d.Failure != 0
	hasRefusal := !reportsFailure || len(d.Earlier) > 0
	replicaLacksCell := plan.Unplaced+plan.Blocked+plan.Stranded > 0
	withdraw := false

	switch {
	case slices.ContainsFunc(plan.Replicas, func(r decide.Replica) bool { return ds.ownership.isMoving(view, r) }):
		// The refusal may be the reason for the move, which a retry would cancel.
	case replicaLacksCell && hasRefusal:
		withdraw = view.retry.countSweep(view.digest)
	case reportsFailure:
		// The report ends with its revision, or once the workload has been healthy for long enough.
		obsolete := d.Digest != view.digest && !ds.archive.names(view, d.Digest)
		withdraw = obsolete || view.outage.HealthyFor(ds.host.Now()) >= failureMemory
	case view.spec == nil:
		// Nothing is known about the revisions of a frozen workload.
	case !ds.concernsRevisionInUse(view, d):
		withdraw = true // a rollback must not be judged by what the host lacked long ago
	case placement.Fetches(view.spec) && !view.spec.Job && view.outage.HealthyFor(ds.host.Now()) >= failureMemory:
		// The image may have arrived. If this cell is a failover candidate, its prefetch shows whether it still refuses.
		withdraw = view.retry.countSweep(view.digest)
	}

	if withdraw {
		ds.host.Publish(schema.DenyKey(ds.self, view.name), nil)
	}
}

// concernsRevisionInUse reports whether a denial names the revision in effect, or one with which a replica may be restored.
func (ds *denials) concernsRevisionInUse(view *workloadView, d *schema.CellDenial) bool {
	isInUse := func(digest uint64) bool { return digest == view.digest || ds.archive.names(view, digest) }
	return isInUse(d.Digest) || slices.ContainsFunc(d.Earlier, isInUse)
}

// withdrawDenials deletes this cell's denials after host policy may have changed, except those just confirmed.
func (ds *denials) withdrawDenials() {
	if ds.runner.retry {
		for _, name := range slices.Sorted(maps.Keys(ds.views.denials)) {
			ds.host.Publish(schema.DenyKey(ds.self, name), nil)
		}
	}

	ds.runner.retry = false
	for _, actual := range ds.runner.actualSorted() {
		if view := ds.views.all[actual.Key]; view != nil && actual.State == runstate.Denied && ds.runner.listed {
			ds.deny(view, actual.ID.Digest, actual.Reason)
		}
	}
}
