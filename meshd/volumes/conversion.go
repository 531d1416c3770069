package volumes

import (
	"fmt"
	"maps"
	"slices"

	"colloid.net/internal/workload"
)

// A conversion is driven by "colloid volumes set-replication", through the field Conversion of the group's workloads. This file
// keeps the workloads stopped meanwhile, and refuses every other change that could separate them from their data.

// readConversions notes which groups are being converted, and notifies the orchestrator where that has changed.
func (c *Controller) readConversions() {
	converting := map[string]bool{}
	for key, spec := range c.specs {
		if spec.Conversion != workload.ConversionNone {
			converting[spec.GroupName(key)] = true
		}
	}

	for _, key := range slices.Sorted(maps.Keys(c.specs)) {
		if group := c.specs[key].GroupName(key); converting[group] != c.converting[group] {
			c.workloads.VolumeChanged(c.specs[key].VolumeGroup(key, 0))
		}
	}

	c.converting = converting
}

// checkConversion validates a write to a group that is being converted, or that begins a conversion, and reports
// whether it is one of those. A deletion is the zero spec.
func (c *Controller) checkConversion(key string, spec *workload.Spec) (isStep bool, err error) {
	old := c.specs[key]
	// After a rollback, and for a scheduled job, the spec in effect is not the stored one.
	if value, exists := c.host.Value(key); exists {
		if stored, err := workload.Decode(value); err == nil {
			old = stored
		}
	}

	group := spec.GroupName(key)
	if old != nil && c.converting[old.GroupName(key)] {
		group = old.GroupName(key) // a deletion or a change of group must not escape the conversion
	}
	if !c.converting[group] && spec.Conversion == workload.ConversionNone {
		return false, nil
	}
	if old == nil || !isConversionStep(old, spec) {
		return true, fmt.Errorf("%s cannot change while volume %s is being converted\n"+
			"  Wait for the conversion. If it was interrupted, run `colloid volumes set-replication` again.", key, group)
	}

	// While copying, the spec still names the old kind.
	if spec.Conversion == workload.ConversionCopying {
		return true, c.drivers[kindOf(spec).other()].CheckCreation()
	}

	return true, nil
}

// isConversionStep reports whether a spec differs from the old one only as the next phase of a conversion does.
func isConversionStep(old, spec *workload.Spec) bool {
	expected := old.WithKind(spec.IsSync())
	expected.Conversion = spec.Conversion
	expected.ConversionID = spec.ConversionID

	if expected.Digest() != spec.Digest() {
		return false
	}

	keepsKind := old.IsSync() == spec.IsSync()
	switch spec.Conversion {
	case workload.ConversionCopying:
		// The unused volume of the last run must be removed before another copy begins.
		return keepsKind && old.Conversion != workload.ConversionSettled
	case workload.ConversionSettled:
		// Only the command that has copied the data may switch to the copy.
		return keepsKind || (old.Conversion == workload.ConversionCopying && old.ConversionID == spec.ConversionID)
	}

	// A conversion ends only by way of the Settled phase, which removes the unused volume.
	return keepsKind && old.Conversion != workload.ConversionCopying
}

// IsConverting reports whether a group, named without a slot, is being converted.
func (c *Controller) IsConverting(group string) bool { return c.converting[group] }
