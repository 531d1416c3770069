package notify

import (
	"regexp"
	"strings"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

const (
	// steadyAfter is how long an alarm must be present before it is raised, and absent before it is cleared.
	steadyAfter = 10 * time.Second
	// warmUp is how long a cell may need after its start to notice a lasting problem again. It exceeds the time that
	// a workload may lack replicas without an alarm, plus steadyAfter.
	warmUp = time.Minute

	critical = api.Critical
	warning  = api.Warning
)

var (
	cellID  = regexp.MustCompile(`\b[0-9a-f]{16}\b`)
	validID = regexp.MustCompile(`^[0-9a-f]{16}$`)
)

// identify returns the ID of an alarm that the given cell has, or that the cluster has if cell is 0.
func identify(cell wire.CellID, alarm api.Alarm) string {
	if alarm.Cell == "" && cell != 0 {
		alarm.Cell = cell.String()
	}
	return alarm.ID()
}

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

// observe records a complete sample of the alarms of cell self.
func (t *tracker) observe(now clock.Instant, self wire.CellID, alarms []api.Alarm) {
	t.sampledAt = now
	sample := map[string]api.Alarm{}
	for _, alarm := range alarms {
		if alarm.Severity != warning && alarm.Severity != critical {
			continue
		}

		owner := self
		if alarm.ClusterWide {
			owner = 0
		}

		id := identify(owner, alarm)
		// Of several alarms with one ID, a critical one stands for all.
		if sample[id].Severity != critical {
			sample[id] = alarm
		}
	}

	for id, alarm := range sample {
		if t.sightings[id] == nil {
			t.sightings[id] = new(sighting)
		}
		t.sightings[id].alarm = alarm
	}

	for id, s := range t.sightings {
		if _, present := sample[id]; present != s.present {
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

// record is an alarm as it is stored in a key.
type record struct {
	severity   api.Severity
	host       string // empty for an alarm about the cluster
	text, hint string
}

// Limits in bytes that leave most of a value to the text.
const (
	hostMax = 64
	hintMax = 160
)

// encode returns one line for each field, shortened to fit in a value.
func (r record) encode() []byte {
	head := string(r.severity) + "\n" + oneLine(r.host, hostMax) + "\n" + oneLine(r.hint, hintMax) + "\n"
	return []byte(head + oneLine(r.text, wire.ValueMax-len(head)))
}

// oneLine returns at most size bytes of valid UTF-8 without a line break.
func oneLine(text string, size int) string {
	text = strings.ReplaceAll(text, "\n", " ")
	return strings.ToValidUTF8(text[:min(len(text), size)], "")
}

// parseRecord is the inverse of encode. It returns false for any other value.
func parseRecord(value []byte) (record, bool) {
	fields := strings.Split(string(value), "\n")
	if len(fields) != 4 {
		return record{}, false
	}
	r := record{severity: api.Severity(fields[0]), host: fields[1], hint: fields[2], text: fields[3]}
	return r, isSeverity(r.severity)
}

func isSeverity(text api.Severity) bool { return text == warning || text == critical }
