package volumes

import (
	"fmt"

	"colloid.net/internal/workload"
)

// validate rejects a workload that would be separated from its data, or whose settings could not take effect.
func (c *Controller) validate(key string, value []byte) error {
	if _, _, ok := workload.SplitKey(key); !ok {
		return nil
	}

	spec, err := workload.Decode(value)
	if err != nil || len(spec.Volumes) == 0 {
		return nil // a deletion, or a spec that has no data to compare
	}

	c.readSpecs()
	if old := c.specs[key]; old != nil && old.HasImplicitVolumes && !spec.HasImplicitVolumes {
		return fmt.Errorf("%s keeps the data of its image's VOLUME in a volume, which this version of the CLI would not mount\n"+
			"  Upgrade the CLI.", key)
	}
	if err := c.checkGroupChange(key, spec); err != nil {
		return err
	}

	merged, err := c.mergeWithGroup(key, spec)
	if err != nil {
		return err
	}

	for slot := range max(spec.Replicas, 1) { // a stopped workload has no replicas, but keeps its volume
		if err := c.checkKind(key, kindOf(spec), spec.VolumeGroup(key, slot)); err != nil {
			return err
		}
	}

	return c.drivers[kindOf(spec)].CheckSettings(key, spec, merged)
}

// checkGroupChange returns an error if a workload would move to another group without its data.
func (c *Controller) checkGroupChange(key string, spec *workload.Spec) error {
	old := c.specs[key]
	if old == nil || old.GroupName(key) == spec.GroupName(key) {
		return nil
	}

	name := old.VolumeGroup(key, 0)
	for _, driver := range c.drivers {
		if v := driver.Volume(name); v != nil && v.MayHaveData() {
			return fmt.Errorf("%s would leave its data behind in volume %s\n  Keep `group %s`, or delete the workload first.",
				key, name, old.GroupName(key))
		}
	}

	return nil
}

// mergeWithGroup returns the settings that a workload's group would have, or an error if it cannot share their volumes.
func (c *Controller) mergeWithGroup(key string, spec *workload.Spec) (*Demand, error) {
	merged := newDemand(0)
	merged.add(key, spec)
	for otherKey, other := range c.Specs() {
		if otherKey == key || other.GroupName(otherKey) != spec.GroupName(key) {
			continue
		}

		sameUser := spec.Runtime != workload.RuntimeProcess || spec.User == other.User
		switch {
		case kindOf(spec) != kindOf(other):
			return nil, fmt.Errorf("%s cannot share volumes with %s: it has `replication %v`, and a group has one kind", key,
				otherKey, kindOf(other).setting())
		case spec.Runtime != other.Runtime || !sameUser:
			return nil, fmt.Errorf("%s cannot share volumes with %s: a group needs one runtime, and its processes one user",
				key, otherKey)
		}

		merged.add(otherKey, other)
	}

	merged.fillDefaults(kindOf(spec))
	return merged, nil
}

// checkKind returns an error unless a volume has the kind that a workload asks for, or can be created with it.
func (c *Controller) checkKind(key string, kind Kind, name string) error {
	const hint = "A volume keeps its kind. Remove the `replication` setting, or export the data and import it into a new volume."
	switch {
	case kind == Snapshot && c.Exists(Synchronous, name):
		return fmt.Errorf("%s asks for snapshots, but its data is in the synchronous volume %s\n  %s", key, name, hint)
	case c.Exists(kind, name):
		return nil
	case c.Exists(Snapshot, name):
		return fmt.Errorf("%s says `replication sync`, but its data is in the snapshot volume %s\n  %s", key, name, hint)
	}

	if err := c.drivers[kind].CheckCreation(); err != nil {
		return fmt.Errorf("%s says `replication %v`, but %w", key, kind.setting(), err)
	}

	return nil
}
