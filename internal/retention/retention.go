// Package retention decides which snapshots of a volume are kept, and in which order they give way on a full disk.
//
// The decision depends only on the list of snapshots, so hosts that have the same list agree. Ages are measured from the
// newest snapshot, so nothing expires during an outage.
package retention

import (
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

// Kind is the reason why a snapshot was taken. The kinds are counted separately, so that many snapshots of one kind, as from
// a crash loop or a series of restores, cannot displace those of another.
type Kind uint8

// Kinds of snapshots.
const (
	Scheduled     Kind = iota
	AfterExit          // an instance has exited
	Manual             // an operator has asked for it
	BeforeRelease      // has the last data of the release that was replaced
	BeforeRestore      // has the data that a restore or an import replaced
	AfterRestore       // has the data that a restore or an import wrote
	BeforeRun          // has the data from before a one-off job, such as a migration, ran the next release's image
)

// KindOf treats an unknown reason as manual, so that the snapshots of a later version are kept.
func KindOf(reason string) Kind {
	switch reason {
	case volumepb.ReasonScheduled:
		return Scheduled
	case volumepb.ReasonExit:
		return AfterExit
	case volumepb.ReasonBeforeRelease:
		return BeforeRelease
	case volumepb.ReasonBeforeRestore, volumepb.ReasonBeforeImport, volumepb.ReasonBeforeRepair:
		return BeforeRestore
	case volumepb.ReasonBeforeRun:
		return BeforeRun
	case volumepb.ReasonAfterRestore:
		return AfterRestore
	}
	return Manual
}

// Snapshot describes one snapshot.
type Snapshot struct {
	Time time.Time
	Kind Kind
	// IsGood is set on a snapshot of kind BeforeRelease if the replaced release had passed its probation.
	IsGood bool
	// IsEmpty is set if the volume had never held data. Such a snapshot does not represent its hour or day.
	IsEmpty bool
	// IsRepeated is set if the next snapshot has the same data. Such a snapshot does not count towards Policy.Keep.
	IsRepeated bool
}

// Class is the strongest reason to keep a snapshot. A disk that is short of space gives up the lower classes first.
type Class uint8

// Classes, from the least to the most valuable.
const (
	Expired  Class = iota
	Recent         // one of the newest automatic snapshots, or a five-minute one
	Periodic       // an hourly or daily snapshot, or the result of a restore that can still be undone
	Release        // belongs to a release that can be rolled back to
	Undo           // undoes a restore
	// Protected snapshots are never removed to make space for another volume. They are the manual ones, that of the last good
	// release, and those that undo the first and the last restore of a day (UTC).
	Protected
)

const (
	// ManualMin is how many manual snapshots are kept, unless Policy.Keep is higher.
	ManualMin = 8

	undosMin = 8
	exitsMax = 2
	runsMin  = 16

	frequentEvery = 5 * time.Minute
	frequentFor   = 2 * time.Hour

	day  = 24 * time.Hour
	week = 7 * day
)

// Policy holds a volume's settings.
type Policy struct {
	// Keep is how many of the newest scheduled snapshots are kept. At least one always is.
	Keep int
	// Hours is how far back the history reaches: one snapshot is kept for every five minutes of the last two hours, for every
	// hour of the last day, and for every earlier day. With 0, no snapshot is kept because of its time.
	Hours int
}

// Classify returns the class of each snapshot. The snapshots must be ordered newest first.
func (p Policy) Classify(snapshots []Snapshot) []Class {
	h := history{snapshots: snapshots, classes: make([]Class, len(snapshots))}
	h.keepNewest(p.Keep)

	if p.Hours > 0 {
		h.keepFrequent()
		h.keepPeriodic(time.Hour, min(p.Hours, 24))
	}
	if p.Hours > 24 {
		h.keepPeriodic(day, (p.Hours+23)/24)
	}

	h.keepReleases()
	h.keepRuns()
	h.keepUndos()
	h.keepResults()
	return h.classes
}

// history is a list of snapshots, newest first, with the classes that they have so far.
type history struct {
	snapshots []Snapshot
	classes   []Class
}

func (h history) raise(i int, class Class) { h.classes[i] = max(h.classes[i], class) }

func (h history) age(s Snapshot) time.Duration { return h.snapshots[0].Time.Sub(s.Time) }

// period returns the number of the period of some length in which the snapshot was taken.
func (s Snapshot) period(length time.Duration) int64 { return s.Time.UnixNano() / int64(length) }

// keepNewest keeps the snapshots that are retained by their number.
func (h history) keepNewest(keep int) {
	remaining := map[Kind]int{Scheduled: max(keep, 1), AfterExit: exitsMax, Manual: max(keep, ManualMin)}
	for i, s := range h.snapshots {
		kind := s.Kind
		if kind == AfterRestore {
			kind = Scheduled
		}

		switch {
		case remaining[kind] == 0:
		case kind == Manual:
			remaining[kind]--
			h.raise(i, Protected)
		case !s.IsRepeated:
			remaining[kind]--
			h.raise(i, Recent)
		}
	}
}

// keepFrequent keeps the last scheduled snapshot of every five minutes.
func (h history) keepFrequent() {
	// Snapshots from a clock that was ahead stay young for long, so their number needs a limit too.
	const periodsMax = int(frequentFor/frequentEvery) + 1

	seen := map[int64]bool{}
	for i, s := range h.snapshots {
		if s.Kind != Scheduled || s.IsEmpty || s.IsRepeated || h.age(s) >= frequentFor {
			continue
		}

		if n := s.period(frequentEvery); !seen[n] && len(seen) < periodsMax {
			seen[n] = true
			h.raise(i, Recent)
		}
	}
}

// keepPeriodic keeps the last snapshot of the current period and of count earlier ones. Only periods that have a snapshot
// count, so a clock that jumps ahead cannot expire the history.
func (h history) keepPeriodic(length time.Duration, count int) {
	seen := map[int64]bool{}
	for i, s := range h.snapshots {
		if n := s.period(length); !s.IsEmpty && !seen[n] && len(seen) <= count {
			seen[n] = true
			h.raise(i, Periodic)
		}
	}
}

// keepReleases keeps, for a week, the snapshots of the releases that a project retains: the newest few and the last good one.
func (h history) keepReleases() {
	var count int
	var hasGood bool

	for i, s := range h.snapshots {
		if s.Kind != BeforeRelease {
			continue
		}

		count++
		isLastGood := s.IsGood && !hasGood
		hasGood = hasGood || s.IsGood

		switch {
		case h.age(s) >= week:
		case isLastGood:
			h.raise(i, Protected)
		case count <= api.ReleasesRetained:
			h.raise(i, Release)
		}
	}
}

// keepRuns keeps the snapshots from before one-off jobs. It must follow keepReleases.
//
// A rollback uses the earliest of a release's last hour, which therefore lasts as long as the snapshot that ends that release. The
// others rank below every release's.
func (h history) keepRuns() {
	end, count := -1, 0       // the index of the snapshot that ends the release, which is -1 for the current one
	earliest := map[int]int{} // by end

	for i, s := range h.snapshots {
		if s.Kind == BeforeRelease {
			end = i
		}
		if s.Kind != BeforeRun {
			continue
		}

		count++
		if count <= runsMin && h.age(s) < week {
			h.raise(i, Periodic)
		}
		if h.snapshots[max(end, 0)].Time.Sub(s.Time) <= volumepb.RunWindow {
			earliest[end] = i
		}
	}

	for end, i := range earliest {
		if end < 0 {
			h.raise(i, Release)
		} else {
			h.raise(i, h.classes[end])
		}
	}
}

// keepUndos keeps the data that restores have replaced.
//
// A search for the right moment takes many restores. Only the first replaces data that exists nowhere else, and the last is
// the one that an operator is most likely to undo. So those two of each day are protected, for a week.
func (h history) keepUndos() {
	var undos []int
	for i, s := range h.snapshots {
		if s.Kind == BeforeRestore {
			undos = append(undos, i)
		}
	}

	dayOf := func(n int) int64 { return h.snapshots[undos[n]].period(day) }
	for n, i := range undos {
		s := h.snapshots[i]
		isLastOfDay := n == 0 || dayOf(n-1) != dayOf(n)
		isFirstOfDay := n == len(undos)-1 || dayOf(n+1) != dayOf(n)
		isOfLatestSearch := h.snapshots[undos[0]].Time.Sub(s.Time) <= day

		switch {
		case (isFirstOfDay || isLastOfDay) && h.age(s) < week:
			h.raise(i, Protected)
		case n < undosMin || isOfLatestSearch:
			h.raise(i, Undo)
		}
	}
}

// keepResults keeps the result of each restore whose replaced data is kept. Without the result, the discarded data would pass
// for the state of the time that followed.
func (h history) keepResults() {
	result := -1
	for i, s := range h.snapshots {
		switch {
		case s.Kind == AfterRestore && result < 0:
			result = i
		case s.Kind == BeforeRestore && result >= 0 && h.classes[i] != Expired:
			h.raise(result, Periodic)
			result = -1
		}
	}
}
