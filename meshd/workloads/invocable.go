package workloads

import (
	"cmp"
	"fmt"
	"slices"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Serves ranks a cell as a target for invoking a module: 2 if an instance is ready, draining or stopping; otherwise 0
// if one has exited and none is starting or unready; and otherwise 1, which includes an unknown state.
func (o *Orchestrator) Serves(workloadName string, on wire.CellID) int {
	view := o.views.all[schema.PrefixWasm+workloadName]
	if view == nil {
		return 1
	}

	exited, starting := false, false
	for cell, instance := range view.instances() {
		if cell != on {
			continue
		}

		switch instance.State {
		case schema.EndpointReady, schema.EndpointDraining, schema.EndpointStopping:
			return 2 // a draining instance still serves, and a stopping one may not have received its stop yet
		case schema.EndpointStarting, schema.EndpointUnready:
			starting = true
		case schema.EndpointBackoff, schema.EndpointExited:
			exited = true
		}
	}

	if exited && !starting {
		return 0
	}

	return 1
}

// WhyNotInvoked explains why no instance of the workload accepts invocations. again reports whether a retry may
// succeed.
func (o *Orchestrator) WhyNotInvoked(workloadName string) (text string, again bool) {
	var view *workloadView

	// If workloads of several kinds have the name, the module is the one that was meant.
	for _, kind := range workloadKinds {
		if other := o.views.workloads[kind+workloadName]; other != nil && (view == nil || isModule(other)) {
			view = other
		}
	}

	switch {
	case view == nil:
		return fmt.Sprintf("no workload is named %.80q: see `colloid status`", workloadName), false
	case !isModule(view):
		return view.key + " is not a Wasm module: only modules can be invoked", false
	}

	o.queue.refresh(view)
	status := o.reporter.workloadStatus(view)

	// An instance that may yet serve makes a retry worthwhile, so it takes precedence over those that cannot.
	ended := ""
	for _, instance := range status.Instances {
		of := fmt.Sprintf("the instance of %s on cell %s", view.key, instance.Cell)
		switch instance.State {
		case api.InstanceReady, api.InstanceDraining, api.InstanceStopping:
			return of + " is not responding or has just exited", true
		case api.InstanceStarting, api.InstanceUnready, api.InstanceReserved,
			api.InstanceRequested:
			text = of + " is starting"
			if instance.Restarts > 0 {
				text += fmt.Sprintf(", after %d restarts", instance.Restarts)
			}
			if instance.Reason != "" {
				text += ", " + instance.Reason
			}
			return text, true
		case "unreachable":
			ended = cmp.Or(ended, fmt.Sprintf("cell %s, which has an instance of %s, is unreachable", instance.Cell, view.key))
		default:
			ended = cmp.Or(ended, of+" has exited: "+cmp.Or(instance.Reason, "see `"+
				cmdline.Format("colloid explain %s", view.key)+"`"))
		}
	}

	if ended != "" {
		return ended, false
	}
	if status.Reason != "" {
		return fmt.Sprintf("%s has no instance: %s, %s", view.key, status.State, status.Reason), false
	}

	return fmt.Sprintf("%s has no instance yet (%s)", view.key, status.State), true
}

// isModule reports whether a workload is a Wasm module, or might be because its spec is unreadable.
func isModule(view *workloadView) bool {
	return view.spec == nil || view.spec.Runtime == workload.RuntimeWasm
}

// Hosts returns the cells that have instances of a workload, sorted by ID. It uses only local state (STREAM-1).
func (o *Orchestrator) Hosts(key string) []wire.CellID {
	var hosts []wire.CellID
	for _, endpoint := range o.Endpoints(schema.WorkloadName(key)) {
		hosts = append(hosts, endpoint.Cell)
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}
