package deploy

import (
	"slices"

	"colloid.net/cli/client"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// stateUnhealthy is the key in Tolerance for a workload for which isUnhealthy holds.
const stateUnhealthy api.WorkloadState = "unhealthy"

// isUnhealthy reports whether an instance of a service's desired revision has been ready, and now fails its health check.
// Nothing restarts a Compose service for that, so no other state follows.
func isUnhealthy(w *api.WorkloadStatus) bool {
	kind, _, _ := workload.SplitKey(w.Key)
	return kind != workload.KindJob && slices.ContainsFunc(w.Instances, func(i api.InstanceInfo) bool {
		return i.Digest == w.Digest && i.Placed && i.State == api.InstanceUnready
	})
}

// isAnyStarting reports whether one of the workloads is on its way up. The others may be unhealthy for lack of it.
func isAnyStarting(status *api.Status, keys []string) bool {
	return slices.ContainsFunc(keys, func(key string) bool {
		w := client.FindWorkload(status, key)
		return w != nil && (w.State == api.WorkloadStarting || w.State == api.WorkloadUpdating) && !isUnhealthy(w)
	})
}

// isLate reports whether a rollout has stalled while an instance is still on its first start.
func isLate(w *api.WorkloadStatus) bool {
	return w.State == api.WorkloadStalled && slices.ContainsFunc(w.Instances, func(i api.InstanceInfo) bool {
		return i.Digest == w.Digest && i.State == api.InstanceStarting && i.Restarts == 0
	})
}
