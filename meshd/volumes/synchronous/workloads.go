package synchronous

import (
	"cmp"
	"fmt"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/volumes"
)

// allowHint tells an operator how to make a host accept synchronous volumes.
const allowHint = "run `colloid cluster policy add mountd 'sync_volumes true'`"

// SetDemands implements volumes.Driver.
func (c *Driver) SetDemands(demands map[string]*volumes.Demand) {
	for _, g := range c.groups {
		g.demand = nil
	}

	for name, demand := range demands {
		g := c.group(name)
		g.demand = demand
		g.answered = volumes.Answer{} // so that the next step notifies the orchestrator
	}

	c.ClusterChanged()
}

// Volume implements volumes.Driver.
func (c *Driver) Volume(name string) volumes.Volume {
	g := c.groups[name]
	if g == nil || (g.demand == nil && !g.Exists()) {
		return nil
	}
	return g
}

// Exists implements volumes.Volume.
func (g *group) Exists() bool { return g.takeCensus().exists }

// MayHaveData implements volumes.Volume.
func (g *group) MayHaveData() bool { return g.Exists() }

// Owner implements volumes.Volume.
func (g *group) Owner() (owner, destination wire.CellID) {
	owner, report := g.owner()
	return owner, wire.CellID(report.GetMovingTo())
}

// Gate implements volumes.Volume. A running instance must stop only if the data is elsewhere, gone, or about to be moved or
// replaced. If the lease is merely missing, the shim pauses the instance instead.
func (g *group) Gate() (start, stop bool, why string) {
	owner, _ := g.owner()
	switch {
	case owner != 0 && owner != g.self:
		return false, true, "another host owns its volume"
	case owner == 0:
		if obstacle, hint := g.creationObstacle(); obstacle != "" {
			return false, false, obstacle + ". " + hint
		}
		return false, false, "creating its volume"
	case g.blockd == nil:
		return false, false, "waiting for blockd"
	case !g.hasCurrent() || g.local.Damaged:
		return false, true, "this host has lost its volume's data: see `colloid volumes`"
	case g.local.Diverged || g.triage.isForked():
		return false, true, "the replicas of its volume differ: see `colloid volumes`"
	case g.isMoving():
		return false, true, "its volume is moving"
	case g.local.Reserved:
		return false, true, "its volume is being imported, exported or repaired"
	case g.local.Serving:
		return true, false, ""
	case !g.local.Leading:
		return false, false, "waiting for a majority of its volume's replicas"
	case !g.local.Formatted && g.local.ShortCell != 0:
		return false, false, "cannot create its volume: " + g.describeShortage(wire.CellID(g.local.ShortCell))
	case g.local.ShortCell != 0:
		return false, false, "cannot mount its volume: " + g.describeShortage(wire.CellID(g.local.ShortCell))
	case !g.local.Formatted && g.demand != nil && !g.hasEnoughVoters():
		return false, false, fmt.Sprintf("waiting for %d replicas of its new volume: see `colloid volumes`", g.firstVoters())
	}

	return false, false, cmp.Or(g.local.Problem, "mounting its volume")
}

// creationObstacle returns the reason why no cell creates the volume and the remedy, or empty strings.
func (g *group) creationObstacle() (obstacle, hint string) {
	switch {
	case g.Exists() || g.demand == nil || g.host.Self().Booting:
	case g.volumes.Exists(volumes.Snapshot, g.name):
		// Existing data decides the kind, or the workload would start on an empty volume beside it.
		return "the data is in the snapshot volume " + g.name, "Apply the workload with `replication snapshot`."
	case g.local.GetProblem() != "":
		return "cannot create the volume: " + g.local.Problem, "Fix that cause on the host."
	case g.countAllowing() == 0 || (len(g.candidates()) > 0 && g.firstUsable(g.candidates()) == 0):
		return "no host that can run the workload allows synchronous volumes", "To allow them, " + allowHint + "."
	case !g.isMajority(g.alive):
		// Finding no data does not make a volume new, and two sides of a partition must not both create it.
		return "the volume may already exist on a host that is down", "Bring a majority of the hosts back, or remove those that are lost."
	}

	return "", ""
}

func (g *group) candidates() []wire.CellID { return g.volumes.Candidates(g.demand) }

// CheckCreation implements volumes.Driver.
func (c *Driver) CheckCreation() error {
	if c.countAllowing() > 0 {
		return nil
	}
	return fmt.Errorf("no host allows synchronous volumes\n"+
		"  To allow them, %s. Then check the hosts with `colloid doctor`.", allowHint)
}

// CheckSettings implements volumes.Driver.
func (c *Driver) CheckSettings(key string, spec *workload.Spec, merged *volumes.Demand) error {
	var withSize, sum int64 // the number of volumes that have a size, and their total
	for _, requested := range merged.Limits {
		sum += int64(requested)
		withSize += int64(min(requested, 1))
	}

	switch {
	case withSize == 0:
		return nil
	case int(withSize) < len(merged.Limits):
		return fmt.Errorf("the volumes of %s share one device\n  Give size= to all of them or to none.", key)
	case sum > workload.SyncSizeMaxMiB<<20:
		return fmt.Errorf("the volumes of %s are too large together, expected at most 2048gb", key)
	}

	for slot := range max(spec.Replicas, 1) { // a stopped workload has no replicas, but keeps its volume
		g := c.groups[spec.VolumeGroup(key, slot)]
		if g == nil {
			continue
		}

		_, report := g.owner()
		if s := report.GetStatus(); sum < s.GetSize() && sum < s.Used+journalMiB<<20 {
			return fmt.Errorf("volume %s contains %d MiB, so it cannot shrink to %d MiB\n"+
				"  Raise its size setting.", g.name, s.Used>>20, sum>>20)
		}
	}

	return nil
}
