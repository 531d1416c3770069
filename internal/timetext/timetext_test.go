package timetext

import (
	"testing"
	"time"
)

var now = time.Date(2027, 1, 1, 12, 0, 0, 0, time.FixedZone("CET", 3600))

func TestEverySpellingOfOneInstant(t *testing.T) {
	want := time.Date(2027, 1, 1, 6, 22, 0, 0, time.UTC)
	for _, text := range []string{
		"2027-01-01T06:22Z", "2027-01-01T06:22:00Z", "2027-01-01T07:22", "2027-01-01T11:52+05:30", "2027-01-01T08:22:00+0200",
		"2027-01-01 06:22:00.000000+00", "2027-01-01 06:22:00.000 UTC", "2027-01-01 07:22:00 CET", "2027-01-01 03:22:00 -03",
		"Fri Jan 1 01:22:00 2027 -0500", "2027-01-01 08:22:00 +0200", "Fri, 1 Jan 2027 06:22:00 +0000", "Fri, 01 Jan 2027 06:22:00 GMT",
		"Fri Jan  1 06:22:00 UTC 2027", "Fri 2027-01-01 07:22:00 CET", "2027-01-01 01:22:00 -0500 EST",
		"7:22", "07:22:00", "06:22Z", "4h38m", "0d4h38m", "1798784520", "1798784520.0",
	} {
		if got, err := ParseTime(text, now); err != nil || !got.Equal(want) {
			t.Errorf("%s: got %v, %v", text, got, err)
		}
	}
}

func TestAmbiguousTimesAreRefused(t *testing.T) {
	for _, text := range []string{"", "30", "20270101", "-5m", "yesterday", "01/02/2027", "2027-01-01 01:22:00 EST", "2027-01-01 01:22 GMT+3"} {
		if got, err := ParseTime(text, now); err == nil {
			t.Errorf("%q is read as %v", text, got)
		}
	}
}

func TestParseDuration(t *testing.T) {
	for text, want := range map[string]time.Duration{"0": 0, "1.5s": 1500 * time.Millisecond, "1d": 24 * time.Hour, "1.5d1h": 37 * time.Hour} {
		if got, err := ParseDuration(text); err != nil || got != want {
			t.Errorf("%s: got %v, %v", text, got, err)
		}
	}

	for _, text := range []string{"", "d", "5", "-1d", "1d-1h", "+1s", "1h1d", "1d1d", "1day", "200000d"} {
		if got, err := ParseDuration(text); err == nil {
			t.Errorf("%q is read as %v", text, got)
		}
	}
}

// FuzzParse checks that a duration survives printing, and never leads into the future.
func FuzzParse(f *testing.F) {
	f.Add("1d12h")
	f.Add("2027-01-01 06:22:00+00")
	f.Fuzz(func(t *testing.T, text string) {
		at, _ := ParseTime(text, now)
		duration, err := ParseDuration(text)
		if err != nil {
			return
		}

		if again, err := ParseDuration(duration.String()); err != nil || again != duration || at.After(now) {
			t.Errorf("%q is %v, then %v, and leads to %v", text, duration, again, at)
		}
	})
}
