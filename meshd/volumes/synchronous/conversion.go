package synchronous

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// A conversion is driven by "colloid volume convert", through the field Conversion of the group's workloads. This file
// keeps the workloads stopped meanwhile, and refuses every other change that could separate them from their data.

func kindOf(spec *workload.Spec) workload.Replication {
	if spec.IsSync() {
		return workload.ReplicationSync
	}
	return workload.ReplicationSnapshot
}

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

// confirmHolds publishes the step that all workloads of a converting group are in. The command that drives the conversion
// relies on it twice:
//
//   - It takes the last snapshot only when the replicas' cells have confirmed, and so start no instance.
//   - It removes a volume only when a majority has confirmed the step that makes the volume unused. A cell confirms at
//     most one of two concurrent steps, so two commands cannot each remove the other's volume.
func (c *Controller) confirmHolds() {
	steps := map[string]string{} // by the name of the volume in slot 0
	for key, spec := range c.specs {
		if !c.converting[spec.GroupName(key)] {
			continue
		}

		name := spec.VolumeGroup(key, 0)
		step := spec.ConversionStep()
		register, found := c.host.Store().Get([]byte(key))
		isConflicted := found && register.Conflicted()

		other, isKnown := steps[name]
		if isConflicted || (isKnown && other != step) {
			step = "" // the workloads are in no single step, so nothing is confirmed
		}
		if c.isCreatingUnwanted(key, spec) {
			step = "" // the command must see the volume first, in order to remove it
		}

		steps[name] = step
		c.group(name) // creates it, so that the loop below visits it
	}

	for _, name := range slices.Sorted(maps.Keys(c.groups)) {
		if c.groups[name].held[c.self] != steps[name] {
			c.host.Publish(keyOf(name, "held", uint64(c.self)), []byte(steps[name]))
		}
	}
}

// isCreatingUnwanted reports whether blockd has yet to answer a command to create a volume that the workload no longer
// needs, because its conversion was abandoned.
func (c *Controller) isCreatingUnwanted(key string, spec *workload.Spec) bool {
	for slot := range spec.Replicas {
		g := c.groups[spec.VolumeGroup(key, slot)]
		if g != nil && g.demand == nil && g.isCreating {
			return true
		}
	}
	return false
}

func (c *Controller) describeConversions(s *api.Status) {
	s.Conversions = map[string]map[string]string{}
	for name, g := range c.groups {
		steps := map[string]string{}
		for cell, step := range g.held {
			steps[cell.String()] = step
		}
		if len(steps) > 0 {
			s.Conversions[strings.TrimSuffix(name, "-0")] = steps
		}
	}
}

// Hold returns the reason why a replica may start on neither kind of volume, or "", and whether it must also stop.
func (c *Controller) Hold(key string, slot uint16) (stop bool, why string) {
	g := c.groupOf(key, slot)
	switch spec := c.specs[key]; {
	case spec == nil:
	case c.converting[spec.GroupName(key)]:
		return true, "its volume is being converted; if that was interrupted, run `colloid volume convert` again"
	case g != nil && g.exists() && c.config.HasSnapshotVolume(g.name):
		return false, "two volumes are named " + g.name + ": find out from `colloid volumes` which has the data, and remove the other"
	}

	return false, ""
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
		return true, fmt.Errorf("%s cannot change while volume %s is being converted: wait, or if that was interrupted, "+
			"run `colloid volume convert` again", key, group)
	}

	// While copying, the spec still names the old kind, so one that is not synchronous is converting to synchronous.
	if spec.Conversion == workload.ConversionCopying && !spec.IsSync() && c.countAllowing() == 0 {
		return true, fmt.Errorf("no cell allows synchronous volumes: %s on at least three hosts, and check them with "+
			"`colloid doctor`", allowHint)
	}

	return true, nil
}

// isConversionStep reports whether a spec differs from the old one only as the next phase of a conversion does.
func isConversionStep(old, spec *workload.Spec) bool {
	expected := old.WithKind(spec.IsSync())
	expected.Conversion = spec.Conversion
	expected.ConversionID = spec.ConversionID
	expected.SignatureKeyID = spec.SignatureKeyID

	expected.Signature = spec.Signature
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
