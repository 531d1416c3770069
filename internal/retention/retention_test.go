package retention

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

var midnight = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

// add returns the snapshots that remain after one more has been taken.
func add(p Policy, snapshots []Snapshot, s Snapshot) (kept []Snapshot) {
	all := append([]Snapshot{s}, snapshots...)
	for i, class := range p.Classify(all) {
		if class != Expired {
			kept = append(kept, all[i])
		}
	}
	return kept
}

func TestTheFirstAndLastRestoreOfADayAreProtectedForAWeek(t *testing.T) {
	var p Policy
	var snapshots []Snapshot
	for _, start := range []time.Duration{0, 3 * day} {
		for n := range time.Duration(12) {
			snapshots = add(p, snapshots, Snapshot{Time: midnight.Add(start + n*time.Minute), Kind: BeforeRestore})
		}
	}

	expectProtected := func(want ...time.Duration) {
		t.Helper()
		var got []time.Duration
		for i, class := range p.Classify(snapshots) {
			if class == Protected {
				got = append(got, snapshots[i].Time.Sub(midnight))
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("the snapshots at %v are protected, want %v", got, want)
		}
	}

	expectProtected(3*day+11*time.Minute, 3*day, 11*time.Minute, 0)
	snapshots = add(p, snapshots, Snapshot{Time: midnight.Add(8 * day)})
	expectProtected(3*day+11*time.Minute, 3*day)
}

func TestTheDefaultHistoryThinsOutOverAWeek(t *testing.T) {
	var snapshots []Snapshot
	end := midnight.Add(10*day + 12*time.Hour)
	for at := midnight; at.Before(end); at = at.Add(frequentEvery) {
		snapshots = add(Policy{Keep: 4, Hours: 7 * 24}, snapshots, Snapshot{Time: at})
	}

	for age, want := range map[time.Duration]int{frequentFor: 24, day: 24 + 22, 2 * week: 24 + 23 + 6} {
		younger := slices.DeleteFunc(slices.Clone(snapshots), func(s Snapshot) bool { return end.Sub(s.Time) > age })
		if len(younger) != want {
			t.Errorf("%d snapshots of the last %v are kept, want %d", len(younger), age, want)
		}
	}
}

// Otherwise a host would delete snapshots that it has just copied from another.
func TestRemovingExpiredSnapshotsExpiresNoOthers(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	for range 20 {
		p := Policy{Keep: random.IntN(10), Hours: random.IntN(200)}
		now := midnight

		var snapshots []Snapshot
		for range 300 {
			now = now.Add(time.Second << random.IntN(18))
			s := Snapshot{Time: now, Kind: Kind(random.IntN(int(AfterRestore) + 1)), IsGood: random.IntN(2) == 0}
			snapshots = add(p, snapshots, s)
			if snapshots[0] != s || slices.Contains(p.Classify(snapshots), Expired) {
				t.Fatalf("%+v gives the classes %v after adding %+v", p, p.Classify(snapshots), s)
			}
		}
	}
}

func TestAThinnedHistoryStillCoversMinutesHoursAndDays(t *testing.T) {
	const countMax = 8

	var snapshots []Snapshot
	for at := midnight; at.Sub(midnight) < 4*week; at = at.Add(frequentEvery) {
		snapshots = add(Policy{Keep: 2, Hours: 7 * 24}, snapshots, Snapshot{Time: at})
		if len(snapshots) > countMax {
			i := Densest(snapshots, func(int) bool { return true })
			snapshots = slices.Delete(snapshots, i, i+1)
		}

		for _, ages := range [][2]time.Duration{{frequentEvery, time.Hour}, {time.Hour, 2 * day}, {2 * day, 4 * week}} {
			isInRange := func(s Snapshot) bool { return at.Sub(s.Time) >= ages[0] && at.Sub(s.Time) <= ages[1] }
			if at.Sub(midnight) > week && !slices.ContainsFunc(snapshots, isInRange) {
				t.Fatalf("at %v, no snapshot has an age in %v: %v", at, ages, snapshots)
			}
		}
	}
}

func TestRunsDisplaceNeitherAReleaseNorTheFirstMigration(t *testing.T) {
	var p Policy
	var snapshots []Snapshot
	runOften := func(start time.Duration) {
		for n := range time.Duration(40) {
			snapshots = add(p, snapshots, Snapshot{Time: midnight.Add(start + n*time.Minute), Kind: BeforeRun})
		}
	}

	runOften(0)
	snapshots = add(p, snapshots, Snapshot{Time: midnight.Add(50 * time.Minute), Kind: BeforeRelease, IsGood: true})
	runOften(day)

	last := len(snapshots) - 1
	if classes := p.Classify(snapshots); snapshots[last].Time != midnight || classes[last] != Protected || classes[last-1] != Protected || last > runsMin+2 {
		t.Errorf("%v have the classes %v", snapshots, classes)
	}
}
