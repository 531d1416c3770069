package snapshot

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/volumes"
)

// SetDemands implements volumes.Driver.
func (c *Driver) SetDemands(demands map[string]*volumes.Demand) {
	for _, g := range c.groups {
		g.demand = nil
	}

	for _, name := range slices.Sorted(maps.Keys(demands)) {
		g := c.touch(name)
		g.demand = demands[name]
		g.answered = volumes.Answer{} // so that the next step notifies the orchestrator
	}

	c.ClusterChanged()
}

// Volume implements volumes.Driver.
func (c *Driver) Volume(name string) volumes.Volume {
	g := c.find(name)
	if g == nil || (g.demand == nil && len(g.reports) == 0 && !volume{g}.Exists()) {
		return nil
	}
	return volume{g}
}

// volume presents a group to the volume controller.
type volume struct{ *group }

// Exists implements volumes.Volume.
func (g volume) Exists() bool { return g.best().UID != 0 }

// MayHaveData implements volumes.Volume.
func (g volume) MayHaveData() bool { return g.everUsed() }

// Owner implements volumes.Volume.
func (g volume) Owner() (owner, destination wire.CellID) {
	owner = g.best().Owner
	return owner, g.reportOf(owner).MovingTo
}

// Gate implements volumes.Volume. A running instance must stop only if the data is elsewhere, gone, or about to be moved or
// replaced. If the lease is merely missing, the shim pauses the instance instead.
func (g *group) Gate() (start, stop bool, why string) {
	owner, l := g.best().Owner, g.lead
	switch {
	case owner != 0 && owner != g.self:
		return false, true, "another host owns its volume"
	case !g.listed:
		// volumed may merely be restarting, and the shim enforces the lease without it.
		return false, false, "waiting for volumed"
	case g.local == nil && g.refusal != "":
		return false, false, "cannot create its volume: " + g.refusal
	case owner != 0 && g.unfit():
		return false, true, "this host has lost its volume's data: see `colloid volumes`"
	case l == nil && owner == 0 && len(g.reports) > 0:
		// There are reports, but best accepts none of their configs.
		return false, false, "its volume belongs to another cluster: see `colloid volumes`"
	case l == nil && g.best().Epoch == 0:
		// Finding no data does not make a volume new: its replicas may be down.
		return false, false, "checking with the other hosts that its volume is new"
	case l == nil || !l.mayStart():
		// Without a lease from a majority, another cell may be taking over.
		return false, false, "waiting for a majority of its volume's replicas"
	case l.move.sealing:
		// A planned move loses no write, so the instances exit before its final snapshot.
		return false, true, "its volume is moving"
	case g.local.Replacing:
		return false, true, "its volume is being restored or copied"
	case !l.open() || g.saved.Fresh:
		// A volume that starts empty also waits for its first snapshot.
		return false, false, cmp.Or(g.local.Problem, "unpacking its volume")
	}

	return true, false, ""
}

func (g *group) target() wire.CellID { return g.volumes.Target(g.demand) }

func (g *group) candidates() []wire.CellID { return g.volumes.Candidates(g.demand) }

// CheckCreation implements volumes.Driver. Snapshot volumes need no permission from the hosts.
func (c *Driver) CheckCreation() error { return nil }

// CheckSettings implements volumes.Driver.
func (c *Driver) CheckSettings(key string, spec *workload.Spec, merged *volumes.Demand) error {
	// A file need not name the kind of its volumes, so the parser cannot always refuse this.
	timesTakeover := spec.FailoverAfterSeconds != 0 || spec.MaxLossSeconds != 0
	if timesTakeover && spec.ReplicationFactor == 2 && spec.Failover != workload.FailoverAP {
		return fmt.Errorf("two replicas of the snapshot volume %s cannot elect an owner\n"+
			"  Remove failover_after and max_loss, or raise replication_factor.", spec.GroupName(key))
	}

	if least := workload.MaxLossMin(merged.EverySeconds, merged.FailoverAfter); merged.MaxLoss < least {
		return fmt.Errorf("the max_loss of group %s cannot be met with the settings of its workloads\n"+
			"  Raise it to %v, or lower every= or failover_after.", spec.GroupName(key), time.Duration(least)*time.Second)
	}

	return nil
}
