package snapshot

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
)

// Settings are the snapshot options of a group.
type Settings struct {
	EverySeconds, Keep, FreezeMilliseconds, HistoryHours uint32
	Limits                                               map[string]uint64 // bytes by volume name; 0 means none
}

// demand merges the volume settings of a group's workloads. Where explicit settings differ, the safest wins.
type demand struct {
	Settings
	keys   []string
	slot   uint16
	factor uint8
	policy workload.Failover

	delay, maxLoss  uint32 // seconds
	hasMaxLoss      bool   // a workload sets it
	hostDirectories []string
}

func newDemand(slot uint16) *demand {
	return &demand{slot: slot, Settings: Settings{Limits: map[string]uint64{}}}
}

func (d *demand) tied() bool { return len(d.hostDirectories) > 0 }

// onlyHostDirectories reports whether the group has nothing to replicate.
func (d *demand) onlyHostDirectories() bool { return len(d.Limits) == 0 }

// fillDefaults completes the demand once all workloads have been added.
func (d *demand) fillDefaults() {
	d.factor = cmp.Or(d.factor, workload.ReplicationFactorDefault)
	d.EverySeconds = cmp.Or(d.EverySeconds, workload.VolumeEveryDefault)
	d.Keep = cmp.Or(d.Keep, workload.VolumeKeepDefault)
	d.HistoryHours = cmp.Or(d.HistoryHours, workload.VolumeHistoryDefault)
	d.delay = cmp.Or(d.delay, workload.FailoverAfterDefault)

	d.maxLoss = cmp.Or(d.maxLoss, workload.MaxLossDefault(d.EverySeconds, d.delay))
	if d.tied() {
		d.policy = workload.FailoverNone
	}
	if d.onlyHostDirectories() {
		d.factor = 1
	}
}

var policiesBySafety = []workload.Failover{
	workload.FailoverDefault, workload.FailoverAP, workload.FailoverQuorum, workload.FailoverNone,
}

// add merges one workload's settings into the demand. A setting of 0 is unset, and yields to any other.
func (d *demand) add(key string, spec *workload.Spec) {
	d.keys, d.factor = append(d.keys, key), max(d.factor, spec.ReplicationFactor)
	if spec.NoFailover {
		d.policy = workload.FailoverNone
	} else if slices.Index(policiesBySafety, spec.Failover) > slices.Index(policiesBySafety, d.policy) {
		d.policy = spec.Failover
	}

	d.delay = max(d.delay, spec.FailoverAfterSeconds)
	if limit := spec.MaxLossSeconds; limit != 0 {
		d.maxLoss = min(limit, cmp.Or(d.maxLoss, limit))
		d.hasMaxLoss = true
	}

	for _, v := range spec.Volumes {
		if v.Backing == workload.BackingHost { // it has no snapshots
			if !slices.Contains(d.hostDirectories, v.Name) {
				d.hostDirectories = append(d.hostDirectories, v.Name)
			}
			continue
		}

		d.HistoryHours = max(d.HistoryHours, uint32(v.HistoryHours))
		if every := uint32(v.EverySeconds); every != 0 {
			d.EverySeconds = min(every, cmp.Or(d.EverySeconds, every))
		}

		d.Keep = max(d.Keep, uint32(v.Keep))
		d.FreezeMilliseconds = max(d.FreezeMilliseconds, v.FreezeMilliseconds)
		d.Limits[v.Name] = max(d.Limits[v.Name], uint64(v.SizeMiB)<<20)
	}
}

// readWorkloads wakes all groups, because their targets may have changed, and rebuilds their demands if a spec has.
func (c *Controller) readWorkloads() {
	c.ClusterChanged()
	specs := map[string]*workload.Spec{}
	for key, spec := range c.workloads.Workloads() {
		if spec != nil && len(spec.Volumes) > 0 {
			specs[key] = spec
		}
	}

	if maps.Equal(specs, c.specs) {
		return
	}

	c.specs = specs
	for _, g := range c.groups {
		g.demand = nil
	}

	for _, key := range slices.Sorted(maps.Keys(specs)) {
		for slot := range specs[key].Replicas {
			g := c.touch(specs[key].VolumeGroup(key, slot))
			if g.demand == nil {
				g.demand = newDemand(slot)
			}
			g.demand.add(key, specs[key])
			g.answered = answer{} // so that the next step notifies the orchestrator
		}
	}

	for _, g := range c.groups {
		if g.demand != nil {
			g.demand.fillDefaults()
		}
	}
}

func (c *Controller) groupOf(key string, slot uint16) *group {
	if c.specs[key] == nil { // the orchestrator may ask before this controller's next tick
		c.readWorkloads()
	}
	if spec := c.specs[key]; spec != nil {
		return c.find(spec.VolumeGroup(key, slot))
	}
	return nil
}

// Exists reports whether the cluster has a volume with the given name.
func (c *Controller) Exists(name string) bool {
	g := c.find(name)
	return g != nil && g.best().UID != 0
}

// Owner returns the cell that owns the volumes of a replica, whether it is alive or not.
func (c *Controller) Owner(key string, slot uint16) (wire.CellID, bool) {
	if g := c.groupOf(key, slot); g != nil {
		owner := g.best().Owner
		return owner, owner != 0
	}
	return 0, false
}

// Gate reports whether this cell may start a replica, or must stop it. If it may not start, why gives the reason.
func (c *Controller) Gate(key string, slot uint16) (start, stop bool, why string) {
	if g := c.groupOf(key, slot); g != nil {
		return g.gate()
	}
	return false, false, "the replica has no volume"
}

// answer is the part of a group's state that the orchestrator sees.
type answer struct {
	owner       wire.CellID
	start, stop bool
	why         string
}

// gate implements Gate. A running instance must stop only if the data is elsewhere, gone, or about to be moved or
// replaced. If the lease is merely missing, the shim pauses the instance instead.
func (g *group) gate() (start, stop bool, why string) {
	owner, l := g.best().Owner, g.lead
	switch {
	case owner != 0 && owner != g.self:
		return false, true, "another cell owns its volume"
	case !g.listed:
		return false, false, "waiting for volumed"
	case g.local == nil && g.refusal != "":
		return false, false, "cannot create its volume: " + g.refusal
	case owner != 0 && g.unfit():
		return false, true, "this cell has lost its volume's data: see `colloid volumes`"
	case l == nil && owner == 0 && len(g.reports) > 0:
		// There are reports, but best accepts none of their configs.
		return false, false, "its volume belongs to another cluster: see `colloid volumes`"
	case l == nil && g.best().Epoch == 0:
		return false, false, "checking with the other cells that its volume is new"
	case l == nil || !l.mayStart():
		return false, false, "waiting for a majority of its volume's replicas"
	case l.move.sealing:
		return false, true, "its volume is moving"
	case g.local.Replacing:
		return false, true, "its volume is being restored or copied"
	case !l.open() || g.saved.Fresh:
		// A volume that starts empty also waits for its first snapshot.
		return false, false, cmp.Or(g.local.Problem, "unpacking its volume")
	}

	return true, false, ""
}

// target returns the cell on which the orchestrator wants the group, or 0.
func (g *group) target() wire.CellID {
	if g.demand != nil {
		for _, key := range g.demand.keys {
			if cell := g.workloads.Target(key, g.demand.slot); cell != 0 {
				return cell
			}
		}
	}
	return 0
}

// candidates returns the cells that could run the group's workloads, best first. An unused volume has none.
func (g *group) candidates() []wire.CellID {
	if g.demand == nil {
		return nil
	}
	return g.workloads.Candidates(g.demand.keys[0], g.demand.slot)
}

// validate rejects a workload that would be separated from its data, or could not share files with its group.
func (c *Controller) validate(key string, value []byte) error {
	if _, _, ok := workload.SplitKey(key); !ok {
		return nil
	}

	spec, err := workload.Decode(value)
	if err != nil || len(spec.Volumes) == 0 {
		return nil
	}

	merged := newDemand(0)
	merged.add(key, spec)
	for _, otherKey := range slices.Sorted(maps.Keys(c.specs)) {
		other := c.specs[otherKey]
		same, g := other.GroupName(otherKey) == spec.GroupName(key), c.find(other.VolumeGroup(otherKey, 0))
		changesGroup := otherKey == key && !same
		if changesGroup && g != nil && g.everUsed() {
			return fmt.Errorf("%s would leave its data behind in volume %s: keep `group %s`, or delete the workload first",
				key, g.name, other.GroupName(key))
		}
		if otherKey == key || !same {
			continue
		}

		otherUser := spec.Runtime == workload.RuntimeProcess && spec.User != other.User
		if spec.Runtime != other.Runtime || otherUser {
			return fmt.Errorf("%s cannot share volumes with %s: a group needs one runtime, and its processes one user",
				key, otherKey)
		}

		merged.add(otherKey, other)
	}

	merged.fillDefaults()
	if least := workload.MaxLossMin(merged.EverySeconds, merged.delay); merged.maxLoss < least {
		return fmt.Errorf("the max_loss of group %s cannot be met with the settings of its workloads: raise it to %v, "+
			"or lower every= or failover_after", spec.GroupName(key), time.Duration(least)*time.Second)
	}

	return nil
}
