package synchronous

import (
	"maps"
	"slices"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// confirmHolds publishes the step that all workloads of a converting group are in. The command that drives the conversion
// relies on it twice:
//
//   - It takes the last snapshot only when the replicas' cells have confirmed, and so start no instance.
//   - It removes a volume only when a majority has confirmed the step that makes the volume unused. A cell confirms at
//     most one of two concurrent steps, so two commands cannot each remove the other's volume.
func (c *Driver) confirmHolds() {
	steps := map[string]string{} // by the name of the volume in slot 0
	for key, spec := range c.volumes.Specs() {
		if !c.volumes.IsConverting(spec.GroupName(key)) {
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
func (c *Driver) isCreatingUnwanted(key string, spec *workload.Spec) bool {
	for slot := range spec.Replicas {
		g := c.groups[spec.VolumeGroup(key, slot)]
		if g != nil && g.demand == nil && g.isCreating {
			return true
		}
	}
	return false
}

// describeConversions adds the confirmed steps to status. A dead cell cannot withdraw its confirmation, so that counts
// only until the conversion has ended.
func (c *Driver) describeConversions(s *api.Status) {
	s.Conversions = map[string]map[string]string{}
	for name, g := range c.groups {
		group := strings.TrimSuffix(name, "-0")
		steps := map[string]string{}
		for cell, step := range g.held {
			if c.alive(cell) || c.volumes.IsConverting(group) {
				steps[cell.String()] = step
			}
		}

		if len(steps) > 0 {
			s.Conversions[group] = steps
		}
	}
}
