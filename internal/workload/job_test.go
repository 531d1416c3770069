package workload

import (
	"testing"
	"time"
)

func TestNextRunAcrossDaylightSavingTime(t *testing.T) {
	for _, c := range []struct {
		zone, schedule, after string
		want                  []string
	}{
		// 02:30 does not exist on 29 March, and occurs twice on 25 October.
		{"Europe/Berlin", "30 2 * * *", "2026-03-28T12:00:00Z", []string{"2026-03-29T01:30:00Z", "2026-03-30T00:30:00Z"}},
		{"Europe/Berlin", "30 2 * * *", "2026-10-24T12:00:00Z", []string{"2026-10-25T01:30:00Z", "2026-10-26T01:30:00Z"}},
		{"America/New_York", "30 1 * * *", "2026-10-31T12:00:00Z", []string{"2026-11-01T05:30:00Z", "2026-11-02T06:30:00Z"}},
		{"Europe/Berlin", "@hourly", "2026-10-24T23:30:00Z", []string{"2026-10-25T00:00:00Z", "2026-10-25T01:00:00Z"}},
		{"", "@daily", "2026-10-24T23:30:00Z", []string{"2026-10-25T00:00:00Z", "2026-10-26T00:00:00Z"}},
	} {
		spec := Spec{Schedule: c.schedule, TimeZone: c.zone}
		at, _ := time.Parse(time.RFC3339, c.after)
		for _, want := range c.want {
			at = time.Unix(spec.NextRun(at.Unix()), 0).UTC()
			if got := at.Format(time.RFC3339); got != want {
				t.Errorf("%q in %s: the next run is at %s, want %s", c.schedule, c.zone, got, want)
			}
		}
	}
}
