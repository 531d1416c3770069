package volumes

import (
	"cmp"
	"iter"
	"maps"
	"slices"

	"colloid.net/internal/workload"
)

// Settings are the options of a group that its helpers need.
type Settings struct {
	EverySeconds, Keep, FreezeMilliseconds, HistoryHours uint32
	Limits                                               map[string]uint64 // bytes by volume name; 0 means none
}

// Demand merges the volume settings of a group's workloads. Where explicit settings differ, the safest wins.
type Demand struct {
	Settings
	Keys   []string // of the workloads, ascending
	Factor int
	Policy workload.Failover

	FailoverAfter, MaxLoss uint32 // seconds
	HasMaxLoss             bool   // a workload sets it
	WritesBack             bool
	IsHeld                 bool // a restore holds a workload
	StoresData             bool // it has a volume that is more than a lease; see workload.LeasePath

	slot uint16
}

func newDemand(slot uint16) *Demand {
	return &Demand{slot: slot, Settings: Settings{Limits: map[string]uint64{}}}
}

// Quota returns the size of a synchronous group's device in bytes, or 0 if it grows as needed.
func (d *Demand) Quota() (sum int64) {
	for _, size := range d.Limits {
		if size == 0 {
			return 0
		}
		sum += int64(size)
	}
	return min(sum, workload.SyncSizeMaxMiB<<20)
}

// fillDefaults completes the demand once all workloads have been added.
func (d *Demand) fillDefaults(kind Kind) {
	d.Factor = cmp.Or(d.Factor, workload.ReplicationFactorDefault)
	d.Keep = cmp.Or(d.Keep, workload.VolumeKeepDefault)
	d.HistoryHours = cmp.Or(d.HistoryHours, workload.VolumeHistoryDefault)

	if kind == Synchronous {
		d.Factor = min(d.Factor, workload.SyncReplicasMax)
		d.EverySeconds = cmp.Or(d.EverySeconds, workload.SyncEveryDefault)
		d.FailoverAfter = cmp.Or(d.FailoverAfter, workload.SyncFailoverAfterDefault)
		return
	}

	d.EverySeconds = cmp.Or(d.EverySeconds, workload.VolumeEveryDefault)
	d.FailoverAfter = cmp.Or(d.FailoverAfter, workload.FailoverAfterDefault)
	d.MaxLoss = cmp.Or(d.MaxLoss, workload.MaxLossDefault(d.EverySeconds, d.FailoverAfter))
}

var policiesBySafety = []workload.Failover{
	workload.FailoverDefault, workload.FailoverAP, workload.FailoverQuorum, workload.FailoverNone,
}

// add merges one workload's settings into the demand. A setting of 0 is unset, and yields to any other.
func (d *Demand) add(key string, spec *workload.Spec) {
	d.Keys = append(d.Keys, key)
	d.IsHeld = d.IsHeld || spec.IsBeingRestored()
	d.Factor = max(d.Factor, int(spec.ReplicationFactor))

	if spec.NoFailover {
		d.Policy = workload.FailoverNone
	} else if slices.Index(policiesBySafety, spec.Failover) > slices.Index(policiesBySafety, d.Policy) {
		d.Policy = spec.Failover
	}

	d.FailoverAfter = max(d.FailoverAfter, spec.FailoverAfterSeconds)
	if limit := spec.MaxLossSeconds; limit != 0 {
		d.MaxLoss = min(limit, cmp.Or(d.MaxLoss, limit))
		d.HasMaxLoss = true
	}

	for _, v := range spec.Volumes {
		d.HistoryHours = max(d.HistoryHours, uint32(v.HistoryHours))
		if every := uint32(v.EverySeconds); every != 0 {
			d.EverySeconds = min(every, cmp.Or(d.EverySeconds, every))
		}

		d.StoresData = d.StoresData || v.MountPath != workload.LeasePath
		d.WritesBack = d.WritesBack || !v.NoWriteBack
		d.Keep = max(d.Keep, uint32(v.Keep))
		d.FreezeMilliseconds = max(d.FreezeMilliseconds, v.FreezeMilliseconds)
		d.Limits[v.Name] = max(d.Limits[v.Name], uint64(v.SizeMiB)<<20)
	}
}

// readSpecs rebuilds the demands, if the spec of a workload with volumes has changed.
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
	c.uses = map[string]use{}
	for key, spec := range specs {
		c.uses[key] = use{kind: kindOf(spec), first: spec.VolumeGroup(key, 0)}
	}

	for _, kind := range kinds {
		demands := c.mergeDemands(kind)
		for name := range c.demands[kind] {
			if demands[name] == nil {
				c.removableAt[name] = c.host.Now().Add(removalDelay)
			}
		}

		c.demands[kind] = demands
		c.drivers[kind].SetDemands(demands)
	}
}

// mergeDemands returns the volumes of one kind that the workloads need.
func (c *Controller) mergeDemands(kind Kind) map[string]*Demand {
	demands := map[string]*Demand{}
	for key, spec := range c.Specs() {
		if kindOf(spec) != kind {
			continue
		}

		for slot := range spec.Replicas {
			name := spec.VolumeGroup(key, slot)
			if demands[name] == nil {
				demands[name] = newDemand(slot)
			}
			demands[name].add(key, spec)
		}
	}

	if kind == Synchronous {
		shareIntervals(demands, c.mergeDemands(Snapshot), func(key string) string { return c.specs[key].ProjectName(key) })
	}
	for _, d := range demands {
		d.fillDefaults(kind)
	}

	return demands
}

// shareIntervals gives each synchronous volume without an interval of its own the shortest one in its project, so that the project's
// rounds of snapshots are complete. It never lengthens the default. Snapshot volumes keep their intervals, because each of their
// snapshots pauses the workload.
func shareIntervals(demands, snapshotVolumes map[string]*Demand, projectOf func(key string) string) {
	shortest := map[string]uint32{}
	all := slices.AppendSeq(slices.Collect(maps.Values(demands)), maps.Values(snapshotVolumes))
	for _, d := range all {
		if project := projectOf(d.Keys[0]); d.EverySeconds != 0 {
			shortest[project] = min(d.EverySeconds, cmp.Or(shortest[project], workload.SyncEveryDefault))
		}
	}

	for _, d := range demands {
		d.EverySeconds = cmp.Or(d.EverySeconds, shortest[projectOf(d.Keys[0])])
	}
}

// Specs yields the workloads with volumes of either kind, in the order of their keys.
func (c *Controller) Specs() iter.Seq2[string, *workload.Spec] {
	specs := c.specs
	return func(yield func(string, *workload.Spec) bool) {
		for _, key := range slices.Sorted(maps.Keys(specs)) {
			if !yield(key, specs[key]) {
				return
			}
		}
	}
}

// Declared merges the explicit settings of all workloads that name a volume, including those that have no replicas now.
func (c *Controller) Declared(name string) *Demand {
	_, slot := workload.SplitVolumeGroup(name)
	d := newDemand(slot)
	for key, spec := range c.Specs() {
		if spec.IsVolumeGroup(key, name) {
			d.add(key, spec)
		}
	}
	return d
}

// StoppedUser returns the key of a stopped workload that will use a volume again when it is started, or "".
func (c *Controller) StoppedUser(kind Kind, name string) string {
	_, slot := workload.SplitVolumeGroup(name)
	for key, spec := range c.Specs() {
		if slot < spec.StoppedReplicas && kindOf(spec) == kind && spec.IsVolumeGroup(key, name) {
			return key
		}
	}
	return ""
}
