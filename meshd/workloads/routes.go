package workloads

import (
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/runstate"
)

// routeWait is how long a revision that has been ready before waits for the ports of its routes. A route that was
// added since then may be wrong, and must not keep the service down after a restart or a failover.
const routeWait = time.Minute

// routedSpec returns the spec that has an instance's routes and update settings, which change without a new instance.
func (v *workloadView) routedSpec(l *localInstance) *workload.Spec {
	if v.spec != nil && l.digest == v.digest {
		return v.spec
	}
	return l.spec
}

// routePorts returns the ports on which an instance without a health check must listen to become ready.
func (sv *supervisor) routePorts(view *workloadView, l *localInstance) []uint16 {
	spec := view.routedSpec(l)
	if !l.reported && l.digest != view.digest {
		spec = sv.views.specOf(view, l.digest) // an earlier revision is about to start
	}
	if spec == nil || spec.Health.Kind != workload.HealthDefault || len(spec.Ingress) == 0 {
		return nil
	}

	record := sv.ownInstance(view, l.slot, l.digest)
	isProven := record != nil && record.Proven
	if l.isWarmingUp() && isProven && sv.elapsed(view, l.since, routeWait) {
		return nil
	}

	return spec.RoutePorts()
}

// isWarmingUp reports whether the instance has a process that has not been ready yet.
func (l *localInstance) isWarmingUp() bool {
	return l.exists() && l.actual.State == runstate.Starting && l.actual.PID != 0
}

// The edges' reports queue no workload, so an instance that waits for them polls.
const (
	withdrawalPoll = 10 * time.Millisecond
	requestsPoll   = 250 * time.Millisecond
)

// Edges tells what the edges have reported about a local instance of the named workload.
type Edges interface {
	// StillRoute reports whether an edge may still send requests to the instance, or requests that may need the instance to
	// the routes of project. That is "" if they do not matter.
	StillRoute(name, project string, slot uint16, digest uint64) bool
	// HasRequests reports whether an edge may have open requests at the instance, which is draining.
	HasRequests(name string, slot uint16, digest uint64) bool
}

// SetEdges connects the ingress.
func (o *Orchestrator) SetEdges(edges Edges) { o.supervisor.edges = edges }

// finishesRequests returns the value of schema.EndpointInstance.Finishing for a draining instance.
func (sv *supervisor) finishesRequests(view *workloadView, record *schema.EndpointInstance, l *localInstance) bool {
	if sv.edges == nil || !sv.edges.HasRequests(view.name, l.slot, l.digest) || sv.elapsed(view, l.since, workload.RequestsWait) {
		return false
	}

	// A replica that finds no cell may be waiting for what this instance has reserved.
	holds := &record.Holds
	hasReserved := holds.CPUMillicores > 0 || holds.MemoryMiB > 0 || holds.DiskMiB > 0 || len(holds.Ports) > 0
	for other := range sv.views.seeking {
		if hasReserved && other.plan.Unplaced+other.plan.Blocked > 0 {
			return false
		}
	}

	sv.wakeAt(view, sv.host.Now().Add(requestsPoll))
	return true
}

// awaitsClients reports whether the stop of an instance has to wait until its clients know of it.
func (sv *supervisor) awaitsClients(view *workloadView, l *localInstance) bool {
	hasRoutes := len(l.spec.Ingress) > 0 || (view.spec != nil && len(view.spec.Ingress) > 0)

	// Only a shutdown comes without a period of draining.
	if !hasRoutes && l.actual.AwaitsWithdrawal && !sv.elapsed(view, l.since, workload.WithdrawalWait) {
		return true
	}

	var project string
	if opensGap := view.shouldRun() && view.service.Absence() != 0; opensGap {
		project = view.spec.Project
	}
	if !hasRoutes && !l.spec.IsProxy() && project == "" {
		return false
	}

	isServing := l.actual.State == runstate.Ready || l.actual.AwaitsWithdrawal
	isOverdue := l.state == schema.EndpointStopping && sv.host.Now().Sub(l.since) >= workload.WithdrawalMax
	if !isServing || isOverdue {
		return false
	}
	if sv.edges == nil || !sv.edges.StillRoute(view.name, project, l.slot, l.digest) {
		return false
	}

	sv.wakeAt(view, sv.host.Now().Add(withdrawalPoll))
	return true
}
