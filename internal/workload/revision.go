package workload

import "slices"

// RolledBack returns the spec that a rollback from current to old applies. It undoes no scaling, restart or restore. It also
// keeps the kind of the volumes, which differs if they have been deleted and created again.
func RolledBack(old, current *Spec) *Spec {
	spec := new(*old)
	if len(current.Volumes) > 0 && len(spec.Volumes) > 0 {
		spec = spec.withKind(current.IsSync())
	}

	spec.Generation = current.Generation
	spec.RestoreID = current.RestoreID
	spec.Incarnation = current.Incarnation
	spec.LastCells = current.LastCells
	spec.Replicas = current.Replicas
	spec.EveryCell = current.EveryCell
	spec.StoppedReplicas = current.StoppedReplicas
	spec.StoppedEveryCell = current.StoppedEveryCell
	return spec
}

// SameRevision reports whether two specs differ only by what scaling, stopping, restarting, restoring or the order
// of an update leave behind. A nil spec matches none.
func SameRevision(a, b *Spec) bool {
	if a == nil || b == nil {
		return false
	}

	digest := func(spec *Spec) uint64 {
		bare := RolledBack(spec, b)
		bare.DependsOn = slices.Clone(bare.DependsOn)
		for i := range bare.DependsOn {
			bare.DependsOn[i].Outdated = 0
		}
		return bare.Digest()
	}

	return digest(a) == digest(b)
}

// Stopped returns a spec as `colloid stop` leaves it.
func Stopped(running *Spec) *Spec {
	spec := new(*running)
	if spec.Replicas > 0 {
		spec.StoppedReplicas = spec.Replicas
		spec.StoppedEveryCell = spec.EveryCell
		spec.Replicas = 0
		spec.EveryCell = false
	}

	return spec
}
