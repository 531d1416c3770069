package feed

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"colloid.net/ipc/attach"
)

// day holds one cell's usage, by minute since 1970 and then by workload key or the cell's own ID.
type day map[int64]map[string]Point

// dayMinutesMax bounds a day whatever times its cell reports.
const dayMinutesMax = int(2 * attach.UsageRetention / attach.UsageInterval)

func minuteOf(unixMilliseconds int64) int64 {
	return unixMilliseconds / attach.UsageInterval.Milliseconds()
}

// add replaces the usage of the minute in which a sample was taken. A nil day stays empty.
func (d day) add(unixMilliseconds int64, instances []Usage) {
	if d == nil || len(d) >= dayMinutesMax {
		return
	}

	totals := map[string]Point{}
	for _, usage := range instances {
		totals[usage.Key] = totals[usage.Key].plus(usage)
		totals[usage.Cell] = totals[usage.Cell].plus(usage)
	}
	d[minuteOf(unixMilliseconds)] = totals
}

// The methods below need the sampler's mutex.

func (s *Sampler) dayOf(cell string) day {
	if s.days[cell] == nil && !s.options.LocalUsage {
		s.days[cell] = day{}
	}

	return s.days[cell]
}

func (s *Sampler) expireDays(now time.Time) {
	oldest := minuteOf(now.Add(-attach.UsageRetention).UnixMilli())
	for _, d := range s.days {
		maps.DeleteFunc(d, func(minute int64, _ map[string]Point) bool { return minute < oldest })
	}
}

// totalsBefore returns a subject's usage on all cells for each minute that began before a time, oldest first.
func (s *Sampler) totalsBefore(subject string, unixMilliseconds int64) []Point {
	totals := map[int64]Point{}
	for _, d := range s.days {
		for minute, subjects := range d {
			at := minute * attach.UsageInterval.Milliseconds()
			if part, ok := subjects[subject]; ok && at < unixMilliseconds {
				sum := totals[at]
				totals[at] = Point{Time: at, Millicores: add(sum.Millicores, part.Millicores), Memory: add(sum.Memory, part.Memory)}
			}
		}
	}

	return slices.SortedFunc(maps.Values(totals), func(a, b Point) int { return cmp.Compare(a.Time, b.Time) })
}
