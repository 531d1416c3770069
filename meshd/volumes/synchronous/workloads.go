package synchronous

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
)

// allowHint tells an operator how to make a host accept synchronous volumes.
const allowHint = "write `sync_volumes true` to /etc/colloid/mountd.policy"

// demand merges the settings of a group's workloads. Where they differ, the larger or safer one wins. A size
// that any of them sets applies to all.
type demand struct {
	keys          []string
	slot          uint16
	factor        int
	noFailover    bool
	failoverAfter uint32 // seconds; 0 selects the default
	writesBack    bool
	sizes         map[string]int64 // bytes by volume name; 0 means no quota

	everySeconds, keep, historyHours uint32 // 0 selects the default
	isConverting, isCopying          bool
}

// add merges one workload's settings into the demand.
func (d *demand) add(key string, spec *workload.Spec) {
	d.keys = append(d.keys, key)
	d.factor = max(d.factor, min(int(spec.ReplicationFactor), workload.SyncReplicasMax))
	d.isConverting = d.isConverting || spec.Conversion != workload.ConversionNone
	d.isCopying = d.isCopying || spec.Conversion == workload.ConversionCopying

	d.noFailover = d.noFailover || spec.NoFailover || spec.Failover == workload.FailoverNone
	d.failoverAfter = max(d.failoverAfter, spec.FailoverAfterSeconds)
	for _, v := range spec.Volumes {
		d.writesBack = d.writesBack || !v.NoWriteBack
		d.sizes[v.Name] = max(d.sizes[v.Name], int64(v.SizeMiB)<<20)
		d.keep = max(d.keep, uint32(v.Keep))
		d.historyHours = max(d.historyHours, uint32(v.HistoryHours))
		if every := uint32(v.EverySeconds); every != 0 {
			d.everySeconds = min(every, cmp.Or(d.everySeconds, every))
		}
	}
}

// quota returns the size of the group's device, or 0 if it grows as needed.
func (d *demand) quota() (sum int64) {
	for _, size := range d.sizes {
		if size == 0 {
			return 0
		}
		sum += size
	}
	return min(sum, workload.SyncSizeMaxMiB<<20)
}

func (c *Controller) readWorkloads() {
	if c.generation != c.workloads.Generation() {
		c.generation = c.workloads.Generation()
		c.ClusterChanged()
		c.readSpecs()
	}
}

// readSpecs rebuilds the demands of all groups, if the spec of a workload with volumes has changed.
func (c *Controller) readSpecs() {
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
	c.readConversions()
	for _, g := range c.groups {
		if g.demand != nil {
			// The group may be losing its demand. If it gets one again below, it cannot be removed anyway.
			g.removableAt = c.host.Now().Add(removalDelay)
		}
		g.demand = nil
	}

	for _, key := range slices.Sorted(maps.Keys(specs)) {
		for slot := uint16(0); specs[key].NeedsVolumes(true) && slot < specs[key].Replicas; slot++ {
			g := c.group(specs[key].VolumeGroup(key, slot))
			if g.demand == nil {
				g.demand = &demand{slot: slot, sizes: map[string]int64{}}
			}
			g.demand.add(key, specs[key])
			g.answered = answer{} // so that the next step notifies the orchestrator
		}
	}

	for _, g := range c.groups {
		if g.demand != nil {
			g.demand.factor = cmp.Or(g.demand.factor, workload.ReplicationFactorDefault)
		}
	}

	c.ClusterChanged()
}

// groupOf returns the group of a workload's replica, or nil.
func (c *Controller) groupOf(key string, slot uint16) *group {
	if c.specs[key] == nil { // the orchestrator may ask before this controller's next tick
		c.readSpecs()
	}
	if spec := c.specs[key]; spec != nil {
		return c.groups[spec.VolumeGroup(key, slot)]
	}
	return nil
}

// Manages reports whether Owner applies to a replica: its data is in a synchronous volume, or will be.
func (c *Controller) Manages(key string, slot uint16) bool {
	g := c.groupOf(key, slot)
	if g == nil {
		return false
	}
	// If the spec asks for snapshots but only a synchronous volume exists, Gate keeps the replica from starting empty.
	return c.specs[key].IsSync() || (g.exists() && !c.config.HasSnapshotVolume(g.name))
}

// isInSnapshotVolume reports whether the group's data is in a snapshot volume, and is meant to stay there.
func (g *group) isInSnapshotVolume() bool {
	return g.config.HasSnapshotVolume(g.name) && !g.isCopying()
}

func (g *group) isCopying() bool { return g.demand != nil && g.demand.isCopying }

// HasData reports whether a synchronous volume has a group's data, so that no snapshot volume may be created in its place.
func (c *Controller) HasData(name string) bool {
	g := c.groups[name]
	return g != nil && g.exists() && !g.isCopying()
}

func (g *group) exists() bool { return len(g.holders()) > 0 }

// Owner returns the cell that owns the volumes of a managed replica, whether it is alive or not.
func (c *Controller) Owner(key string, slot uint16) (wire.CellID, bool) {
	owner, _ := c.groupOf(key, slot).owner()
	return owner, owner != 0
}

// Gate reports whether this cell may start a managed replica, or must stop it. If it may not start, why gives the reason.
func (c *Controller) Gate(key string, slot uint16) (start, stop bool, why string) {
	g := c.groupOf(key, slot)
	if !c.specs[key].IsSync() {
		return false, false, "its data is in the synchronous volume " + g.name + ": apply it again"
	}
	return g.gate()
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
	owner, _ := g.owner()
	switch {
	case owner != 0 && owner != g.self:
		return false, true, "another cell owns its volume"
	case owner == 0:
		return false, false, cmp.Or(g.creationObstacle(), "creating its volume")
	case g.blockd == nil:
		return false, false, "waiting for blockd"
	case !g.hasCurrent() || g.local.Damaged:
		return false, true, "this cell has lost its volume's data: see `colloid volumes`"
	case g.isMoving():
		return false, true, "its volume is moving"
	case g.local.Reserved:
		return false, true, "its volume is being imported, exported or repaired"
	case g.local.Serving:
		return true, false, ""
	case !g.local.Leading:
		return false, false, "waiting for a majority of its volume's replicas"
	case g.local.Size == 0 && g.local.ShortCell != 0:
		return false, false, "cannot create its volume: " + g.describeShortage(wire.CellID(g.local.ShortCell))
	case !g.local.Formatted && g.demand != nil && !g.hasEnoughVoters():
		return false, false, "waiting for three replicas of its new volume: see `colloid volumes`"
	}

	return false, false, cmp.Or(g.local.Problem, "mounting its volume")
}

// creationObstacle returns the reason why no cell creates the volume, or "".
func (g *group) creationObstacle() string {
	switch {
	case g.exists() || g.demand == nil || g.host.Self().Booting:
	case g.isInSnapshotVolume():
		return "its data is in the snapshot volume " + g.name + ": apply it with `replication snapshot`"
	case g.local.GetProblem() != "":
		return "cannot create its volume: " + g.local.Problem
	case g.countAllowing() == 0 || (len(g.candidates()) > 0 && g.firstUsable(g.candidates()) == 0):
		return "no cell that can run it allows synchronous volumes: " + allowHint
	case !g.seesMajority():
		return "its volume may already exist on a cell that is down"
	}

	return ""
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

func (g *group) candidates() []wire.CellID {
	if g.demand == nil {
		return nil
	}
	return g.workloads.Candidates(g.demand.keys[0], g.demand.slot)
}

// validate rejects a workload that would be separated from its data, or whose settings could not take effect.
func (c *Controller) validate(key string, value []byte) error {
	if _, _, ok := workload.SplitKey(key); !ok {
		return nil
	}

	spec, err := workload.Decode(value)
	if err != nil {
		spec = &workload.Spec{} // a deletion
	}
	if len(spec.Volumes) == 0 && c.specs[key] == nil {
		return nil
	}

	c.readSpecs()
	isStep, err := c.checkConversion(key, spec)
	if err != nil {
		return err
	}

	// A step of a conversion changes nothing else in the spec, and a spec without volumes has no data to compare.
	if isStep || len(spec.Volumes) == 0 {
		return nil
	}

	if old := c.specs[key]; old != nil && old.GroupName(key) != spec.GroupName(key) {
		if g := c.groups[old.VolumeGroup(key, 0)]; g != nil && g.exists() {
			return fmt.Errorf("%s would leave its data behind in volume %s: keep `group %s`, or delete the workload first",
				key, g.name, old.GroupName(key))
		}
	}

	merged := demand{sizes: map[string]int64{}}
	merged.add(key, spec)
	for _, otherKey := range slices.Sorted(maps.Keys(c.specs)) {
		other := c.specs[otherKey]
		if otherKey == key || other.GroupName(otherKey) != spec.GroupName(key) {
			continue
		}
		if err := checkSharing(key, spec, otherKey, other); err != nil {
			return err
		}
		merged.add(otherKey, other)
	}

	for slot := range max(spec.Replicas, 1) { // a stopped workload has no replicas, but keeps its volume
		if err := c.checkData(key, spec, spec.VolumeGroup(key, slot), &merged); err != nil {
			return err
		}
	}

	return nil
}

// checkSharing returns an error if two workloads of one group cannot use the same volumes.
func checkSharing(key string, spec *workload.Spec, otherKey string, other *workload.Spec) error {
	sameUser := spec.Runtime != workload.RuntimeProcess || spec.User == other.User
	switch {
	case spec.IsSync() != other.IsSync():
		return fmt.Errorf("%s cannot share volumes with %s: it has `replication %v`, and a group has one kind", key,
			otherKey, kindOf(other))
	case spec.IsSync() && (spec.Runtime != other.Runtime || !sameUser):
		return fmt.Errorf("%s cannot share volumes with %s: a group needs one runtime, and its processes one user", key, otherKey)
	}

	return nil
}

// checkData compares a workload with the volume that one of its replicas would use.
func (c *Controller) checkData(key string, spec *workload.Spec, name string, merged *demand) error {
	var exists bool
	var size int64
	if g := c.groups[name]; g != nil {
		exists = g.exists()
		_, report := g.owner()
		size = report.GetStatus().GetSize()
	}

	if !spec.IsSync() {
		if exists {
			return fmt.Errorf("%s asks for snapshots, but its data is in the synchronous volume %s; %s",
				key, name, convertHint(name, spec))
		}
		return nil
	}

	var withSize, sum int64 // the number of volumes that have a size, and their total
	for _, requested := range merged.sizes {
		sum += requested
		withSize += min(requested, 1)
	}

	switch {
	case !exists && c.config.HasSnapshotVolume(name):
		return fmt.Errorf("%s says `replication sync`, but its data is in the snapshot volume %s; %s",
			key, name, convertHint(name, spec))
	case !exists && c.countAllowing() == 0:
		return fmt.Errorf("%s says `replication sync`, but no cell allows synchronous volumes: %s on at least three "+
			"hosts, and check them with `colloid doctor`", key, allowHint)
	case withSize > 0 && int(withSize) < len(merged.sizes):
		return fmt.Errorf("the volumes of %s share one device: give size= to all of them or to none", key)
	case sum > workload.SyncSizeMaxMiB<<20:
		return fmt.Errorf("the volumes of %s are too large together, expected at most 4096gb", key)
	case sum > 0 && sum < size:
		return fmt.Errorf("volume %s has %d MiB and cannot shrink to %d MiB: raise size=", name, size>>20, sum>>20)
	}

	return nil
}

// convertHint tells an operator how to give a volume the kind that a workload asks for.
func convertHint(name string, spec *workload.Spec) string {
	return fmt.Sprintf("to change the kind, run `colloid volume convert %s %v`", name, kindOf(spec))
}
