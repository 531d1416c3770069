package api

// CellPhase is the stage of the local cell in its cluster.
type CellPhase string

// Values of CellPhase.
const (
	PhaseBooting CellPhase = "booting"
	PhaseActive  CellPhase = "active"
	PhaseLeaving CellPhase = "leaving"
	PhaseGone    CellPhase = "gone"
)

// MemberState is the state of a member, as the cluster has agreed on it.
type MemberState string

// Values of MemberState.
const (
	MemberAlive       MemberState = "alive"
	MemberSuspect     MemberState = "suspect"
	MemberDead        MemberState = "dead"
	MemberLeaving     MemberState = "leaving"
	MemberGone        MemberState = "gone"        // it has left, or was forgotten
	MemberUnknown     MemberState = "unknown"     // the local cell has no current record of it
	MemberUnreachable MemberState = "unreachable" // alive but not answering; only the console uses it
)

// WorkloadState is the summary of a workload. Causes take precedence over their symptoms.
type WorkloadState string

// Values of WorkloadState.
const (
	WorkloadOK           WorkloadState = "ok" // every replica can do its work
	WorkloadStarting     WorkloadState = "starting"
	WorkloadUpdating     WorkloadState = "updating"
	WorkloadWaiting      WorkloadState = "waiting"   // for a dependency, or for the cell that has its data
	WorkloadPaused       WorkloadState = "paused"    // an instance cannot use its volume
	WorkloadScheduled    WorkloadState = "scheduled" // a job between its runs
	WorkloadEnded        WorkloadState = "ended"     // its instances exited with code 0 and are not restarted
	WorkloadFailed       WorkloadState = "failed"    // an instance failed and is not restarted
	WorkloadRetrying     WorkloadState = "retrying"  // a job has failed, and is running again
	WorkloadCrashLoop    WorkloadState = "crash-loop"
	WorkloadUnsatisfied  WorkloadState = "unsatisfied"  // a replica finds no cell
	WorkloadHeld         WorkloadState = "held"         // rolled back to the last good revision
	WorkloadStalled      WorkloadState = "stalled"      // the update failed and was stopped
	WorkloadUnsupervised WorkloadState = "unsupervised" // the runnerd of an instance is down
	WorkloadConflict     WorkloadState = "conflict"
	WorkloadInvalid      WorkloadState = "invalid"
	WorkloadUnknown      WorkloadState = "unknown"      // a cell does not answer; only the console uses it
	WorkloadRouteFailed  WorkloadState = "route-failed" // shown instead of ok while a route or a port does not work; see ShownState
)

// ShownState returns the state and reason to show to an operator. State leaves the routes out, because commands that
// wait for instances depend on it.
func (w *WorkloadStatus) ShownState() (WorkloadState, string) {
	if w.State == WorkloadOK && w.RouteProblem != "" {
		return WorkloadRouteFailed, w.RouteProblem
	}

	// The release has yet to fail, but its visitors get errors already.
	if check := w.PortCheck; w.State == WorkloadOK && check != nil && check.State == PortsPending && check.Failure != "" {
		return WorkloadRouteFailed, check.Failure
	}
	return w.State, w.Reason
}

// InstanceState is the state of an instance.
type InstanceState string

// Values of InstanceState.
const (
	InstanceReserved     InstanceState = "reserved" // it has a cell, but has not been started
	InstanceRequested    InstanceState = "requested"
	InstanceStarting     InstanceState = "starting"
	InstanceReady        InstanceState = "ready"
	InstanceUnready      InstanceState = "unready" // it fails its health check
	InstancePaused       InstanceState = "paused"  // it cannot use its volume
	InstanceDraining     InstanceState = "draining"
	InstanceStopping     InstanceState = "stopping"
	InstanceBackoff      InstanceState = "backoff"      // it has exited and will be restarted
	InstanceEnded        InstanceState = "ended"        // it exited with code 0 and is not restarted
	InstanceFailed       InstanceState = "failed"       // any other exit without a restart
	InstanceUnreachable  InstanceState = "unreachable"  // its cell is down
	InstanceUnsupervised InstanceState = "unsupervised" // its runnerd is down
	InstanceUnknown      InstanceState = "unknown"
)

// VolumeState is the most urgent condition of a volume group.
type VolumeState string

// Values of VolumeState.
const (
	VolumeOK          VolumeState = "ok"
	VolumeStopped     VolumeState = "stopped" // its workloads are stopped, and will use it again
	VolumeUnused      VolumeState = "unused"  // no workload names it
	VolumeStarting    VolumeState = "starting"
	VolumeMoving      VolumeState = "moving"
	VolumeDegraded    VolumeState = "degraded"
	VolumeBehind      VolumeState = "behind"  // its snapshots are overdue
	VolumeDamaged     VolumeState = "damaged" // its file system has errors
	VolumeConflict    VolumeState = "conflict"
	VolumeFailover    VolumeState = "failover"    // the owner is down and will be replaced
	VolumeUnavailable VolumeState = "unavailable" // it cannot get an owner by itself
	VolumeUnknown     VolumeState = "unknown"     // the owner does not answer; only the console uses it
)
