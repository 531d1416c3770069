// Package timetext reads the times and durations that operators write, so that flags, workload files and host policy
// accept the same spellings.
package timetext

import (
	"errors"
	"math"
	"strings"
	"time"
)

var (
	errDuration = errors.New("expected a duration such as 90s, 1h30m or 7d")
	errTime     = errors.New(`expected a duration such as 10m or 3d, or a time such as "2026-03-01 14:30" or 2026-03-01T13:30:00Z`)
)

// ParseDuration is like [time.ParseDuration], but accepts no sign. The text may begin with days of 24 hours, as in 1d12h.
func ParseDuration(text string) (time.Duration, error) {
	days, rest, hasDays := strings.Cut(text, "d")
	if !hasDays {
		days, rest = "0", text
	} else if rest == "" {
		rest = "0"
	}

	isNumber := strings.Trim(days, "0123456789.") == ""
	if !isNumber || strings.ContainsAny(rest, "+-") {
		return 0, errDuration
	}

	// Package time has no days, so it reads their number as hours.
	hours, daysErr := time.ParseDuration(days + "h")
	remainder, restErr := time.ParseDuration(rest)
	if daysErr != nil || restErr != nil || hours > (math.MaxInt64-remainder)/24 {
		return 0, errDuration
	}
	return 24*hours + remainder, nil
}

// ParseTime reads an instant, or a duration before now.
//
// It accepts RFC 3339 and RFC 5322, the times that PostgreSQL, git, date and systemd print, and Unix seconds. Seconds and the
// zone are optional. A time without a zone is in now's zone, one without a date is today's, and a date alone means its
// beginning. Names of zones are ambiguous, so only UTC, GMT and those of now's zone are accepted.
func ParseTime(text string, now time.Time) (time.Time, error) {
	if ago, err := ParseDuration(text); err == nil {
		return now.Add(-ago), nil
	}
	if at, isUnix := parseUnix(text); isUnix {
		return at, nil
	}

	text = strings.Join(strings.Fields(text), " ")
	if colon := strings.Index(text, ":"); colon == len("9") || colon == len("15") {
		text = now.Format(time.DateOnly) + " " + text
	}

	for _, layout := range layouts() {
		at, err := time.ParseInLocation(layout, text, now.Location())
		if err != nil {
			continue
		}

		// Package time gives a name that it does not know the offset of UTC.
		name, _ := at.Zone()
		isKnown := at.Location() == now.Location() || name == "UTC" || name == "GMT"
		if !isKnown && !strings.Contains(layout, "Z07") {
			return time.Time{}, errors.New("expected an offset such as +01:00 in place of the zone " + name)
		}
		return at, nil
	}
	return time.Time{}, errTime
}

// parseUnix reads seconds since 1970. It demands ten digits, because a shorter number is a duration without its unit.
func parseUnix(text string) (time.Time, bool) {
	seconds, _, _ := strings.Cut(text, ".")
	if len(seconds) != len("1000000000") || strings.Trim(text, "0123456789.") != "" {
		return time.Time{}, false
	}

	elapsed, err := time.ParseDuration(text + "s")
	return time.Unix(0, 0).Add(elapsed), err == nil
}

// layouts returns every combination of a style of date, a precision and a style of zone.
func layouts() []string {
	styles := []string{
		"2006-01-02T{clock}{zone}",
		"2006-01-02 {clock}{zone}",      // PostgreSQL
		"Mon 2006-01-02 {clock}{zone}",  // systemd
		"Mon Jan 2 {clock} 2006{zone}",  // git
		"Mon Jan 2 {clock}{zone} 2006",  // date
		"Mon, 2 Jan 2006 {clock}{zone}", // RFC 5322
	}
	zones := []string{"", "Z07:00", "Z0700", "Z07", " Z07:00", " Z0700", " Z07", " Z0700 MST", " MST"}

	all := []string{time.DateOnly}
	for _, style := range styles {
		for _, clock := range []string{"15:04:05", "15:04"} {
			withClock := strings.Replace(style, "{clock}", clock, 1)
			for _, zone := range zones {
				all = append(all, strings.Replace(withClock, "{zone}", zone, 1))
			}
		}
	}
	return all
}

// DurationFlag is the value of a command-line flag that [ParseDuration] reads.
type DurationFlag time.Duration

// Flag sets a variable to its default, and returns the flag value that changes it.
func Flag(variable *time.Duration, value time.Duration) *DurationFlag {
	*variable = value
	return (*DurationFlag)(variable)
}

// Set implements pflag.Value.
func (f *DurationFlag) Set(text string) error {
	duration, err := ParseDuration(text)
	*f = DurationFlag(duration)
	return err
}

// String implements pflag.Value. The help omits a default of "0".
func (f *DurationFlag) String() string {
	if *f == 0 {
		return "0"
	}
	return time.Duration(*f).String()
}

// Type implements pflag.Value.
func (f *DurationFlag) Type() string { return "duration" }
