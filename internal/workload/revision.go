package workload

import "slices"

// RolledBack returns the spec that a rollback from current to old applies. It undoes no scaling, restart or restore. It also
// keeps the kind of the volumes, which differs if they have been deleted and created again.
func RolledBack(old, current *Spec) *Spec {
	spec := new(*old)
	if len(current.Volumes) > 0 && len(spec.Volumes) > 0 {
		spec = spec.withKind(current.IsSync())
	}

	spec.takeState(current)
	spec.stopYielding()
	spec.Replicas = current.Replicas
	spec.EveryCell = current.EveryCell
	return spec
}

// SameDefinition reports whether two specs differ at most in their state, their edits, their number of replicas, and what the
// order of an update has left in their dependencies.
func SameDefinition(a, b *Spec) bool { return a.DefinitionDigest() == b.DefinitionDigest() }

// DefinitionDigest is equal for the specs that SameDefinition matches.
func (s *Spec) DefinitionDigest() uint64 {
	bare := *s
	bare.State = State{}
	bare.dropEdit()
	bare.ScaleTo(0)

	bare.DependsOn = slices.Clone(bare.DependsOn)
	for i := range bare.DependsOn {
		bare.DependsOn[i].Outdated = 0
	}
	return bare.Digest()
}

// SameRevision reports whether a rollback from one spec to the other would change nothing. A nil spec matches none, and a spec
// that a restore holds matches only the same hold.
func SameRevision(a, b *Spec) bool {
	return a != nil && b != nil && a.Restore == b.Restore && SameDefinition(RolledBack(a, b), b)
}
