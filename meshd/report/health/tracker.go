package health

import (
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
)

const (
	// steadyAfter is how long an alarm must be present before it is raised, and absent before it is cleared.
	steadyAfter = 10 * time.Second
	// warmUp is how long a cell may need after its start to notice a lasting problem again. It exceeds the time that
	// a workload may lack replicas without an alarm, plus steadyAfter.
	warmUp = time.Minute
)

// sighting is the history of one alarm on this cell.
type sighting struct {
	alarm    api.Alarm     // the latest version
	present  bool          // in the latest sample
	changed  clock.Instant // when present last changed
	isRaised bool          // follows present, after steadyAfter
}

// tracker turns samples of a cell's alarms into alarms that are raised and cleared once, without flapping.
type tracker struct {
	started   clock.Instant
	sampledAt clock.Instant
	sightings map[string]*sighting // by ID
}

func newTracker(now clock.Instant) *tracker {
	return &tracker{started: now, sampledAt: now, sightings: map[string]*sighting{}}
}

// observe records a complete sample of the cell's alarms.
func (t *tracker) observe(now clock.Instant, alarms []api.Alarm) {
	t.sampledAt = now
	sample := map[string]api.Alarm{}
	for _, alarm := range alarms {
		id := alarm.ID()
		// Of several alarms with one ID, a critical one stands for all.
		if sample[id].Severity != api.Critical {
			sample[id] = alarm
		}
	}

	for id, alarm := range sample {
		if t.sightings[id] == nil {
			t.sightings[id] = new(sighting)
		}
		t.sightings[id].alarm = alarm
	}

	symptoms := symptomsOf(alarms)
	for id, s := range t.sightings {
		// An alarm that has given way to a worse one is not over, so its time to clear does not begin yet.
		_, present := sample[id]
		isSuperseded := s.isRaised && !present && symptoms[id]
		if present != s.present || isSuperseded {
			s.present = present
			s.changed = now
		}
		if now.Sub(s.changed) < steadyAfter {
			continue
		}

		s.isRaised = s.present
		// Until the tracker is warm, hasCleared needs the sighting to know that the alarm is over.
		if !s.present && t.isWarm() {
			delete(t.sightings, id)
		}
	}
}

func (t *tracker) isWarm() bool { return t.sampledAt.Sub(t.started) >= warmUp }

// hasCleared reports whether this cell has observed that an alarm is over. A cell that has just started does not know
// that of an alarm that it has never seen.
func (t *tracker) hasCleared(id string) bool {
	s := t.sightings[id]
	if s == nil {
		return t.isWarm()
	}
	return !s.present && t.sampledAt.Sub(s.changed) >= steadyAfter
}
