package notify

import (
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

func TestFlappingAlarmIsRaisedAndClearedOnce(t *testing.T) {
	alarm := api.Alarm{Severity: warning, Text: "the link is down"}
	id := identify(1, alarm)
	now := clock.Instant(0)
	tracker := newTracker(now)

	sample := func(d time.Duration, alarms ...api.Alarm) {
		for end := now.Add(d); now < end; now = now.Add(sampleInterval) {
			tracker.observe(now, 1, alarms)
		}
	}
	if sample(sampleInterval); tracker.hasCleared(id) {
		t.Error("a cell that has just started clears an alarm that it has not seen yet")
	}
	if sample(steadyAfter/2, alarm); tracker.sightings[id].isRaised {
		t.Error("a blip is raised")
	}

	sample(steadyAfter, alarm)
	for range 10 {
		if sample(steadyAfter / 2); !tracker.sightings[id].isRaised || tracker.hasCleared(id) {
			t.Fatal("a short gap clears the alarm")
		}
		sample(sampleInterval, alarm)
	}

	if sample(2 * steadyAfter); !tracker.hasCleared(id) || len(tracker.sightings) > 0 {
		t.Error("the alarm does not clear")
	}
}

func FuzzParseRecord(f *testing.F) {
	f.Add([]byte("critical\nhost\nhint\n" + strings.Repeat("é", 400)))
	f.Fuzz(func(t *testing.T, value []byte) {
		r, valid := parseRecord(value)
		if !valid {
			return
		}
		encoded := r.encode()
		if again, valid := parseRecord(encoded); !valid || again.severity != r.severity || len(encoded) > wire.ValueMax {
			t.Errorf("%q is encoded as %q", value, encoded)
		}
	})
}
