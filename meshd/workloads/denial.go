package workloads

import (
	"slices"

	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/reconcile"
)

// denialBackoffMax is the maximum lifetime of a denial, in units of garbageInterval.
const denialBackoffMax = 16

// denialID identifies a workload revision that the host denied.
type denialID struct{ keyHash, digest uint64 }

// denialAge is the retry backoff of a denial, in units of garbageInterval.
type denialAge struct {
	left  int // time until it is withdrawn
	pause int // previous backoff
}

// reviewDenials withdraws this cell's denials with exponential backoff so that the workloads are retried: a missing
// image or file may have appeared. A denial stays while all replicas are placed elsewhere.
// It runs once per garbageInterval.
func (o *Orchestrator) reviewDenials() {
	for id := range o.runner.denials {
		if view := o.views.byHash[id.keyHash]; view == nil || view.digest != id.digest {
			delete(o.runner.denials, id) // keeps the map bounded by the number of workloads
		}
	}
	if !o.runner.listed || o.host.Self().Booting {
		return
	}
	o.dropOrphanedDenials()
	for _, at := range sortedEndpointIDs(o.views.denials) {
		if at.cell != o.self {
			continue
		}
		denial := o.views.denials[at]
		view := o.views.byHash[denial.KeyHash]
		if view == nil {
			continue
		}
		if denial.Failure != 0 {
			if view.digest != denial.Digest || view.outage.healthyFor(o.host.Now()) >= failureMemory {
				o.host.Publish(schema.DenyKey(at.cell, at.workload), nil)
			}
			continue
		}
		if unplaced, _ := o.plan.Unplaced(view.hash); unplaced == 0 || view.digest != denial.Digest {
			continue
		}
		id := denialID{view.hash, view.digest}
		age := o.runner.denials[id]
		if age.pause == 0 {
			age = denialAge{left: 1, pause: 1}
		}
		if age.left--; age.left <= 0 {
			o.host.Publish(schema.DenyKey(at.cell, at.workload), nil)
			age.pause = min(2*age.pause, denialBackoffMax)
			age.left = age.pause
		}
		o.runner.denials[id] = age
	}
}

// dropOrphanedDenials deletes this cell's denials of deleted workloads, so that applying one again is a fresh attempt.
func (o *Orchestrator) dropOrphanedDenials() {
	for _, at := range sortedEndpointIDs(o.views.denials) {
		hash := o.views.denials[at].KeyHash
		if at.cell == o.self && !o.host.Self().Booting && o.views.byHash[hash] == nil &&
			!slices.ContainsFunc(o.actualSorted(), func(a reconcile.Actual) bool { return a.ID.KeyHash == hash }) {
			o.host.Publish(schema.DenyKey(at.cell, at.workload), nil)
		}
	}
}

// withdrawDenials deletes this cell's denials after host policy may have changed, except those just confirmed.
func (o *Orchestrator) withdrawDenials() {
	for _, id := range sortedEndpointIDs(o.views.denials) {
		if id.cell == o.self && o.runner.retry {
			o.host.Publish(schema.DenyKey(id.cell, id.workload), nil)
		}
	}
	o.runner.retry = false
	for _, actual := range o.actualSorted() {
		if actual.State == reconcile.Denied && o.runner.listed {
			o.publishDenial(actual)
		}
	}
}
