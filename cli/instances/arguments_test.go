package instances

import (
	"testing"
	"time"
)

func TestSinceIsADurationOrATime(t *testing.T) {
	now := time.UnixMilli(1_800_000_000_000)
	for text, want := range map[string]int64{
		"10m": now.UnixMilli() - 600_000, "0s": now.UnixMilli(), "2027-01-15T08:00:00Z": now.UnixMilli(), "1000000h": 1,
		"-1m": 0, "yesterday": 0, "1960-01-01T00:00:00Z": 1,
		"1d": now.UnixMilli() - 86_400_000, "2027-01-01": time.Date(2027, 1, 1, 0, 0, 0, 0, time.Local).UnixMilli(),
	} {
		if got, err := ParseSince(text, now); got != want || (err != nil) != (want == 0) {
			t.Errorf("%s: %d %v", text, got, err)
		}
	}
}

func TestPathsOfInstances(t *testing.T) {
	for text, want := range map[string]bool{
		"web/0:/etc": true, "web@host:x": true, "/a:b": false, "./a:b": false, "../a:b": false, "web/0": false, "web/0:": false, ":x": false,
	} {
		if _, _, ok := instancePath(text); ok != want {
			t.Errorf("%s: %v", text, ok)
		}
	}
}
