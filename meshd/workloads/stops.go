package workloads

import (
	"math"

	"colloid.net/meshd/controller"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/placement"
)

// The host counts only the restarts of one instance. A stop ends the instance, so the records of a replica pass that count
// on from one to the next.

// noteStop counts and logs the stop of a local instance.
func (rc *reconciler) noteStop(view *workloadView, record *schema.EndpointInstance, l *localInstance, reason decide.Reason) {
	why := string(reason)
	if _, isFenced, cause := rc.ownership.gate(view, record.Slot); reason == decide.Fenced && isFenced {
		why = cause
	}
	if view.predatesRestore(l.spec) {
		why = textRestoring
	}
	rc.supervisor.logInstance(controller.LevelInfo, "stopping an instance", view, l, why)

	if record.Finished {
		return // only its log is removed
	}

	record.Stops = oneMore(record.Stops)
	if view.spec != nil {
		// The record may be gone before the next owner of the volumes makes its reservation.
		rc.archive.keep(view, record, len(l.spec.Volumes) > 0)
	}
}

// stopsBefore returns the count of stops for a new instance of a replica. It includes that of the instance to be replaced.
func (rc *reconciler) stopsBefore(view *workloadView, slot uint16) (stops uint16) {
	isPerCell := view.spec != nil && view.spec.EveryCell
	for cell, record := range view.instancesOf(slot) {
		if rc.archive.isStale(view, cell, record) || (isPerCell && cell != rc.self) {
			continue
		}

		stops = max(stops, record.Stops)
		willStop := record.Exists() && record.State != schema.EndpointStopping && !record.Finished
		if willStop && rc.cells.get(cell).Presence == placement.Up {
			stops = max(stops, oneMore(record.Stops))
		}
	}

	if done := rc.views.rollout(view).done[uint64(slot)]; done != nil && !rc.archive.isStale(view, inArchive, &done.Instances[0]) {
		stops = max(stops, done.Instances[0].Stops)
	}

	return stops
}

func oneMore(count uint16) uint16 { return min(count, math.MaxUint16-1) + 1 }
