package controller

import (
	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Endpoint is an instance that has been started, as the workload controller presents it to those that route traffic.
type Endpoint struct {
	schema.EndpointInstance
	Cell wire.CellID
	// Spec is the revision that the instance runs, or nil if that is unknown.
	Spec *workload.Spec
	// Ousted is set if another instance has taken over its volumes, so that no client may reach it.
	Ousted bool
	// Superseded is set if it stands by or is stopping, and a later revision has had its clients.
	Superseded bool
}
