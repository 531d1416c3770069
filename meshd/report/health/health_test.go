package health

import (
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

func TestFlappingAlarmIsRaisedAndClearedOnce(t *testing.T) {
	alarm := api.Alarm{Severity: api.Warning, Text: "the link is down"}
	id := alarm.ID()
	now := clock.Instant(0)
	tracker := newTracker(now)

	sample := func(d time.Duration, alarms ...api.Alarm) {
		for end := now.Add(d); now < end; now = now.Add(sampleInterval) {
			tracker.observe(now, alarms)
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

func TestOneCauseGivesOneAlarm(t *testing.T) {
	got := withoutSymptoms(merged([]api.Alarm{
		api.AlarmDiskFull.Warning("nearly full", "free space"),
		api.AlarmDiskFull.Critical("out of inodes", "free space"),
		api.AlarmVolumeUnavailable.Critical("no majority", "").Affecting("stateful.db"),
		api.AlarmWorkloadUnavailable.Critical("db is down", "").ForWorkload("stateful.db"),
		api.AlarmWorkloadUnavailable.Critical("web is down", "").ForWorkload("spread.web"),
	}))

	if len(got) != 3 || got[2].Workload != "spread.web" {
		t.Fatalf("got %+v", got)
	}
	if disk := got[0]; disk.Severity != api.Critical || disk.Text != "out of inodes; nearly full" || disk.Hint != "free space" {
		t.Errorf("got %+v", disk)
	}
}

func TestEveryCodeCanBePublished(t *testing.T) {
	for _, kind := range api.AlarmKinds() {
		alarm := kind.Code.Warning(kind.Meaning, kind.Remedy).ForWorkload("spread.web").ForItem("runnerd")
		got, isValid := parseRecord(record{Alarm: alarm}.encode())
		if !isValid || got.ID() != alarm.ID() {
			t.Errorf("%+v has become %+v", alarm, got)
		}
	}
}

func FuzzParseRecord(f *testing.F) {
	f.Add([]byte(strings.Repeat("a", 40) + "\ncritical\nfalse" + strings.Repeat("\n"+strings.Repeat("é", 400), 7)))
	f.Fuzz(func(t *testing.T, value []byte) {
		r, isValid := parseRecord(value)
		if !isValid {
			return
		}

		encoded := r.encode()
		if again, isValid := parseRecord(encoded); !isValid || again.Code != r.Code || len(encoded) > wire.ValueMax {
			t.Errorf("%q is encoded as %q", value, encoded)
		}
	})
}

func TestMergedAlarmRepeatsNoHint(t *testing.T) {
	short := api.AlarmDiskFull.Critical("one disk is full", "Free some space.")
	long := api.AlarmDiskFull.Critical("another disk is full", "Free some space. Check the inodes too.")

	for _, alarms := range [][]api.Alarm{{short, long}, {long, short}} {
		if got := merged(alarms)[0].Hint; got != long.Hint {
			t.Errorf("the hint is %q, want %q", got, long.Hint)
		}
	}
}
