package assembly

import (
	"iter"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/volumes/snapshot"
	"colloid.net/meshd/volumes/synchronous"
	"colloid.net/meshd/workloads"
)

// registerVolumes lets the two volume controllers share the orchestrator and the volume command.
func (a *Assembly) registerVolumes() {
	a.Orchestrator.SetVolumes(bothKinds{a.Volumes, a.SyncVolumes})
	snapshots := a.Volumes.Registration()
	command := snapshots.Commands[api.CodeVolume]

	snapshots.Commands[api.CodeVolume] = func(payload []byte, reply func(controller.Response)) {
		if !a.SyncVolumes.Command(payload, reply) {
			command(payload, reply)
		}
	}

	a.Cell.Register(snapshots)
	a.Cell.Register(a.SyncVolumes.Registration())
}

// snapshotWorkloads hides the workloads with synchronous volumes from the controller of snapshot volumes.
type snapshotWorkloads struct{ *workloads.Orchestrator }

func (w snapshotWorkloads) Workloads() iter.Seq2[string, *workload.Spec] {
	return func(yield func(string, *workload.Spec) bool) {
		for key, spec := range w.Orchestrator.Workloads() {
			if spec != nil && spec.NeedsVolumes(false) && !yield(key, spec) {
				return
			}
		}
	}
}

// bothKinds answers the orchestrator's questions about a replica from the controller that has its volumes.
type bothKinds struct {
	*snapshot.Controller
	sync *synchronous.Controller
}

func (b bothKinds) Owner(key string, slot uint16) (wire.CellID, bool) {
	if b.sync.Manages(key, slot) {
		return b.sync.Owner(key, slot)
	}
	return b.Controller.Owner(key, slot)
}

func (b bothKinds) Gate(key string, slot uint16) (start, stop bool, why string) {
	if stop, why := b.sync.Hold(key, slot); why != "" {
		return false, stop, why
	}
	if b.sync.Manages(key, slot) {
		return b.sync.Gate(key, slot)
	}
	return b.Controller.Gate(key, slot)
}

func (b bothKinds) Paused(key string, slot uint16) bool {
	if b.sync.Manages(key, slot) {
		return b.sync.Paused(key, slot)
	}
	return b.Controller.Paused(key, slot)
}
