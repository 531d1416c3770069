package backup

import (
	"maps"
	"slices"
	"time"
)

// Retention selects the backups to keep.
//
// Unlike restic's own rules, it keeps the first backup of a period and not the last, and never counts backups. A new
// backup therefore cannot displace an older one. That matters because any member of the cluster can request backups and
// decide what is in them. Only periods that have a backup count, so an outage or a jump of the clock does not
// expire the history. Only full backups stand for a period, and no backup expires before those that build on it.
type Retention struct {
	All                    time.Duration // every backup is kept for this long
	Daily, Weekly, Monthly int           // numbers of periods, in UTC
}

// interruptedGrace is how long the snapshots of an unfinished backup are kept, because it may still be running.
const interruptedGrace = 7 * 24 * time.Hour

// resumeGrace is how long a manifest or a part that no backup needs is kept, so that its upload can resume.
const resumeGrace = 48 * time.Hour

func dayOf(t time.Time) int { return t.Year()*1000 + t.YearDay() }

func weekOf(t time.Time) int {
	year, week := t.ISOWeek()
	return year*100 + week
}

func monthOf(t time.Time) int { return t.Year()*100 + int(t.Month()) }

// expired returns the IDs of the snapshots to remove from one cluster's backups.
func (r Retention) expired(c catalog, now time.Time) (ids []string) {
	finished := c.where(isAny)
	if len(finished) == 0 {
		return nil
	}

	// While one volume keeps failing, the first rule keeps its last copies, and the second the history of the others.
	kept := slices.Concat(r.representatives(c.where((*entry).isComplete)), r.representatives(finished))
	for _, e := range c {
		lifetime := r.All
		switch {
		case e.isUploaded():
			lifetime = max(r.All, resumeGrace)
		case e.interrupted:
			lifetime = interruptedGrace
		}

		isYoung := now.Sub(e.Time) <= lifetime || (e.isUploaded() && now.Sub(e.Finished) <= lifetime)
		if e.isDecisive || isYoung {
			kept = append(kept, e)
		}
	}

	// No backup need ever be complete. A project that one of the kept backups lacks therefore has a history of its own.
	lacking := map[string]bool{}
	for _, e := range kept {
		for _, project := range e.Incomplete {
			lacking[project] = true
		}
	}
	for project := range lacking {
		intact := c.where(func(e *entry) bool { return e.HasIntact(project) })
		kept = append(kept, r.representatives(intact)...)
	}

	kept = slices.Concat(kept, c.lastUndamaged(), c.undecided())
	needed := c.neededBy(kept)
	for _, e := range c {
		if !needed[e] {
			ids = append(ids, slices.Sorted(maps.Values(e.snapshots))...)
		}
	}

	return ids
}

// lastUndamaged returns, for each volume of the newest backup, the newest backup that has all its data.
func (c catalog) lastUndamaged() (found catalog) {
	names := slices.Clone(c.last().Missing)
	for _, v := range c.last().Volumes {
		names = append(names, v.Name)
	}

	for _, name := range names {
		if e := c.newest(func(e *entry) bool { return e.HasIntactVolume(name) }); e != nil {
			found = append(found, e)
		}
	}
	return found
}

// neededBy returns some backups, and all that they build on.
func (c catalog) neededBy(kept catalog) map[*entry]bool {
	byID, needed := c.byID(), map[*entry]bool{}
	for ; len(kept) > 0; kept = kept[1:] {
		e := kept[0]
		if e == nil || needed[e] {
			continue
		}

		needed[e] = true
		for _, l := range e.links {
			kept = append(kept, byID[l.from])
		}
		for _, id := range slices.Concat(e.images, e.checkpoint.parts) {
			kept = append(kept, byID[id])
		}
	}

	return needed
}

// representatives returns the newest backup, and of the full ones the newest and the first of each period that is kept.
func (r Retention) representatives(c catalog) catalog {
	full := slices.DeleteFunc(slices.Clone(c), func(e *entry) bool { return !e.Full })
	return slices.Concat(c[:min(1, len(c))], full[:min(1, len(full))], firstOfPeriods(full, dayOf, r.Daily),
		firstOfPeriods(full, weekOf, r.Weekly), firstOfPeriods(full, monthOf, r.Monthly))
}

// firstOfPeriods returns the oldest backup in each of the newest periods.
func firstOfPeriods(c catalog, periodOf func(time.Time) int, periods int) (firsts catalog) {
	for i, e := range c {
		isFirst := i == len(c)-1 || periodOf(c[i+1].Time.UTC()) != periodOf(e.Time.UTC())
		if isFirst && len(firsts) < periods {
			firsts = append(firsts, e)
		}
	}
	return firsts
}
