// Package volumestest lets one driver be tested behind the real volume controller.
package volumestest

import (
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/volumes"
)

// Other stands in for the driver of the kind that is not under test. It does nothing.
type Other struct {
	idle
	// HasVolumes makes it claim a volume of every name.
	HasVolumes bool
}

// Volume implements volumes.Driver.
func (o *Other) Volume(string) volumes.Volume {
	if o.HasVolumes {
		return existing{}
	}
	return nil
}

type existing struct{ volumes.Volume }

func (existing) Exists() bool { return true }

type idle struct{}

func (idle) Reset()                                {}
func (idle) KeyChanged(schema.FamilyID, []byte)    {}
func (idle) ClusterChanged()                       {}
func (idle) Tick()                                 {}
func (idle) Sweep()                                {}
func (idle) Deadline() clock.Instant               { return clock.Never }
func (idle) Republish()                            {}
func (idle) Status(*api.Status)                    {}
func (idle) Receive(wire.CellID, []byte)           {}
func (idle) SetDemands(map[string]*volumes.Demand) {}
func (idle) CheckCreation() error                  { return nil }
func (idle) CheckLeave() error                     { return nil }
func (idle) Dependent() string                     { return "" }

func (idle) CheckSettings(string, *workload.Spec, *volumes.Demand) error { return nil }

// PlacementChanged implements volumes.Driver.
func (*Other) PlacementChanged() {}
