package orchestrator

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"colloid.net/ipc/api"
	"colloid.net/meshd/state"
	"colloid.net/meshd/wire"
)

// A local volume is not replicated, so a replica that moves starts without its data. Draining or leaving therefore
// needs the operator's confirmation, and after a failover the new cell shows a warning for as long as it has the
// replica.

// volumeSlot is one replica of a stateful workload.
type volumeSlot struct {
	workload string // name
	slot     uint16
}

// volumeHoldersMax limits the replicas whose last cell is tracked.
const volumeHoldersMax = 4096

// noteHolders records the cell of each stateful replica in an endpoint.
func (o *Orchestrator) noteHolders(id endpointID, endpoint *state.CellEndpoint) {
	if endpoint.KeyHash != o.host.Store().Hash([]byte(state.PrefixStateful+id.workload)) {
		return
	}
	for _, instance := range endpoint.Instances {
		at := volumeSlot{id.workload, instance.Slot}
		if _, known := o.views.holders[at]; known || len(o.views.holders) < volumeHoldersMax {
			o.views.holders[at] = id.cell
		}
	}
}

// hasVolumes reports whether replicas of a workload have volumes of their own.
func (v *workloadView) hasVolumes() bool {
	return v.spec != nil && v.spec.Stateful && len(v.spec.Volumes) > 0
}

// markMoved records, for each local replica that moved here, the cell that still has its volume data. The mark lasts as
// long as the replica stays.
func (o *Orchestrator) markMoved(key string, endpoint *state.CellEndpoint) {
	view := o.views.workloads[key]
	if view == nil || !view.hasVolumes() {
		return
	}
	name := state.WorkloadName(key)
	before := o.views.endpoints[endpointID{o.self, name}]
	for i := range endpoint.Instances {
		instance := &endpoint.Instances[i]
		here := false
		if before != nil && before.KeyHash == endpoint.KeyHash {
			for _, old := range before.Instances {
				if old.Slot == instance.Slot {
					here, instance.DataOn = true, old.DataOn
				}
			}
		}
		if holder := o.views.holders[volumeSlot{name, instance.Slot}]; !here && holder != o.self {
			instance.DataOn = holder
		}
	}
}

// volumesAt lists the replicas with volumes on a cell, sorted: "stateful.db/1".
func (o *Orchestrator) volumesAt(id wire.CellID) []string {
	var list []string
	add := func(key string, slot uint16) {
		if view := o.views.workloads[key]; view != nil && view.hasVolumes() {
			if text := fmt.Sprintf("%s/%d", key, slot); !slices.Contains(list, text) {
				list = append(list, text)
			}
		}
	}
	for at, endpoint := range o.views.endpoints {
		if view := o.views.byHash[endpoint.KeyHash]; at.cell == id && view != nil {
			for _, instance := range endpoint.Instances {
				add(view.key, instance.Slot)
			}
		}
	}
	slices.Sort(list)
	return list
}

// volumesRefusal returns the error for a drain or leave that would abandon volumes.
func volumesRefusal(list []string, command string) error {
	shown := strings.Join(list[:min(len(list), replicasNamed)], ", ")
	if more := len(list) - replicasNamed; more > 0 {
		shown += fmt.Sprintf(" and %d more", more)
	}
	return errors.New("the volumes of " + shown + " are on this cell alone, and where these replicas go they begin " +
		"without their data: save it first, then `" + command + " --abandon-volumes`; the files stay on this machine")
}

// replicasNamed bounds the names in one message.
const replicasNamed = 5

// volumeAlarms adds an alarm for each replica that moved without its data.
func volumeAlarms(w *api.WorkloadStatus, add func(severity, text, hint string)) {
	for _, instance := range w.Instances {
		if instance.DataOn != "" {
			add("warning", fmt.Sprintf("%s/%d started on cell %s without its volume data, which is on cell %s", w.Key,
				instance.Slot, instance.Cell, instance.DataOn),
				"volumes are not replicated: bring that cell back or copy the data; the warning lasts as long as this instance")
		}
	}
}
