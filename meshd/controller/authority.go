package controller

import (
	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/wire"
)

// Authority reports what operators have signed. Until it is active, it permits everything.
type Authority interface {
	// Active reports whether the cluster requires operator signatures.
	Active() bool
	// Permits reports whether an encoded spec may start. An empty spec asks whether the workload may be deleted.
	Permits(key string, spec []byte) bool
	Admitted(wire.CellID) bool
	// Stopped reports whether host policy stops all local instances because of a stale bundle or clock skew.
	Stopped() bool
	// QuotaOf selects the workloads and projects that share a quota with the named one, because a deploy key can write
	// them all. Together they may take half of any limit of the cluster. It returns nil if no deploy key has the name.
	QuotaOf(name string) (counts func(name string) bool)
	// Explain returns the signature checks of a workload.
	Explain(key string) []api.AdmissionCheck
}
