package reconcile

import (
	"slices"

	"colloid.net/meshd/workloads/placement"
	"colloid.net/workload"
)

// blocked reports whether another workload's instance holds one of w's host ports. The plan assigns each port once, but
// frozen workloads and old revisions can keep running. See also portHeld.
func (r *run) blocked(w *placement.Workload) bool {
	for _, port := range w.Spec.Ports {
		for _, instance := range r.actual {
			if port.Host != 0 && slices.Contains(instance.Ports, port.Host) && instance.ID.KeyHash != w.KeyHash &&
				instance.State != Denied && instance.State != Exited && publishes(instance, port) {
				return true
			}
		}
	}
	return false
}

// publishes reports whether the instance publishes the port with the same protocol. runnerd reports only numbers, so it
// decodes the spec.
func publishes(instance *Actual, port workload.Port) bool {
	spec, err := workload.Decode(instance.Spec)
	return err != nil || slices.ContainsFunc(spec.Ports, func(p workload.Port) bool {
		return p.Host == port.Host && p.Protocol == port.Protocol
	})
}
