package workloads

import (
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/workloads/reconcile"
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
	return l.exists() && l.actual.State == reconcile.Starting && l.actual.PID != 0
}

// The stop of an instance with routes waits until the edges confirm that they know of it, but at most withdrawalMax.
const (
	withdrawalMax  = 3 * time.Second
	withdrawalPoll = 25 * time.Millisecond
)

// SetEdges connects the ingress. stillRoute reports whether an edge may still send requests to a local instance of the
// named workload that is stopping.
func (o *Orchestrator) SetEdges(stillRoute func(name string) bool) {
	o.supervisor.stillRoute = stillRoute
}

// awaitsEdges reports whether the stop of an instance has to wait until the edges know of it.
func (sv *supervisor) awaitsEdges(view *workloadView, l *localInstance) bool {
	hasRoutes := len(l.spec.Ingress) > 0 || (view.spec != nil && len(view.spec.Ingress) > 0)
	if !hasRoutes || l.actual.State != reconcile.Ready {
		return false
	}
	if !sv.elapsed(view, l.since, workload.WithdrawalWait) {
		return true
	}

	isConfirmed := sv.stillRoute == nil || !sv.stillRoute(view.name)
	if isConfirmed || sv.host.Now().Sub(l.since) >= withdrawalMax {
		return false
	}

	sv.wakeAt(view, sv.host.Now().Add(withdrawalPoll))
	return true
}
