package workloads

import (
	"cmp"
	"slices"
	"time"

	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/runstate"
)

// A record that changes goes to every cell, so progress is published seldom, and more seldom for many replicas.
const (
	fetchIntervalMin        = 2 * time.Second
	fetchIntervalPerReplica = time.Second
	fetchIntervalMax        = time.Minute
)

// otherWaitAfter is how long a start may download nothing before its record gives the reason from runnerd.
const otherWaitAfter = 5 * time.Second

// HelperFetches reports the progress of all images and modules that runnerd is fetching, by digest.
func (o *Orchestrator) HelperFetches(fetches map[[32]byte]schema.Fetch) {
	var work uint64
	for _, fetch := range fetches {
		work = max(work, fetch.Work)
	}

	// Prefetches wait for each other and for all other pulls, so none is late while any of those advances.
	if work != o.runner.work {
		for p := range o.prefetches.outstanding {
			p.asked = o.host.Now()
		}
	}

	o.runner.fetches = fetches
	o.runner.work = work

	changed := viewSet{}
	for view := range o.cells.get(o.self).workloads {
		changed.set(view, slices.ContainsFunc(view.local, func(l *localInstance) bool {
			return o.supervisor.fetchOf(view, l) != l.fetch
		}))
	}
	o.queue.enqueueAll(changed)
}

// fetchOf returns the progress of the fetch that a local instance or reservation waits for, or zero.
func (sv *supervisor) fetchOf(view *workloadView, l *localInstance) schema.Fetch {
	if l.exists() {
		if l.actual.State != runstate.Starting || l.actual.PID != 0 {
			return schema.Fetch{}
		}
		return sv.runner.fetches[l.spec.ImageDigest]
	}

	p := view.findPrefetch(l.slot, l.digest)
	if p == nil || p.asked == 0 || view.spec == nil {
		return schema.Fetch{}
	}

	// runnerd does not list a prefetch that is queued behind another.
	return cmp.Or(sv.runner.fetches[view.spec.ImageDigest], schema.Fetch{Work: sv.runner.work})
}

// followFetch starts an instance's deadlines again whenever its fetch advances, because neither a slow link nor a queue is
// its fault. It also copies the progress to the record.
func (sv *supervisor) followFetch(view *workloadView, record *schema.EndpointInstance, l *localInstance) {
	now := sv.host.Now()
	fetch := sv.fetchOf(view, l)
	if fetch.Work != 0 && fetch.Work != l.fetch.Work {
		l.unready = now
		l.attempt.Postpone(now)
	}
	l.fetch = fetch

	// A start also waits for its disk, its volumes or a clean-up. Unlike those about a download, these texts seldom change.
	if record.Fetching && l.exists() && fetch.Bytes == 0 && sv.elapsed(view, l.since, otherWaitAfter) {
		record.Reason = l.actual.Reason
	}

	interval := min(max(fetchIntervalMin, time.Duration(view.plan.Desired)*fetchIntervalPerReplica), fetchIntervalMax)
	switch {
	case fetch == schema.Fetch{}:
		record.Fetch = fetch
	case fetch != record.Fetch && sv.elapsed(view, max(l.since, l.fetchPublished), interval):
		record.Fetch = fetch
		l.fetchPublished = now
	}
}
