package restore

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"colloid.net/cli/output"
)

// A project's volumes are snapshotted in rounds. If a restore mixed two of them, a database could refer to files that do not exist.
const (
	// roundTimeMax is how far apart the snapshots of one round may be.
	roundTimeMax = time.Minute
	// roundSearchMax is the most writes that a restore gives up by itself to get a complete round.
	roundSearchMax = 15 * time.Minute
)

// lagBehind returns for how long before another volume's state this one may have been out of date, or 0 if both are of one round.
// An unchanged volume takes part in a round with its previous snapshot.
func (v VolumeState) lagBehind(other VolumeState) time.Duration {
	lag := other.Time.Sub(v.Time)
	hasMissedRound := false
	if !v.until.IsZero() {
		lag = other.Time.Sub(v.until)
		hasMissedRound = v.until.Before(other.round)
	}

	if lag > roundTimeMax || hasMissedRound {
		return lag
	}
	return 0
}

// newestOf returns the volume with the newest state among some, of which there is at least one.
func (st State) newestOf(names []string) string {
	return slices.MaxFunc(names, func(a, b string) int { return st.Volumes[a].Time.Compare(st.Volumes[b].Time) })
}

// At returns the newest complete round up to a time. If there is none nearby, it returns each volume's newest state.
func (all Snapshots) At(limit time.Time) State {
	mixed := all.upTo(limit)
	names := slices.Sorted(maps.Keys(mixed.Volumes))
	isNearby := func(st State) bool {
		isTooOld := func(name string) bool {
			v, exists := st.Volumes[name]
			return !exists || (v != mixed.Volumes[name] && mixed.Time.Sub(cmp.Or(v.until, v.Time)) > roundSearchMax)
		}
		return !slices.ContainsFunc(names, isTooOld)
	}

	for st := mixed; len(names) > 0 && isNearby(st); st = all.upTo(st.Time.Add(-1)) {
		newest := st.Volumes[st.newestOf(names)]
		lags := func(name string) bool { return st.Volumes[name].lagBehind(newest) > 0 }
		if !slices.ContainsFunc(names, lags) {
			return st
		}

		// The operator may have meant exactly this manual snapshot, or the state after this release or restore.
		if newest.round.IsZero() {
			break
		}
	}
	return mixed
}

// compareTimes warns if the sources of the volumes are not of one round.
func (r *Restore) compareTimes() {
	var names []string
	for _, v := range r.plan.Volumes {
		names = append(names, v.Name)
	}

	for _, name := range names {
		newest := r.state.newestOf(names)
		if lag := r.state.Volumes[name].lagBehind(r.state.Volumes[newest]); lag > 0 {
			r.mixesTimes = true
			r.note("warning: the data for volume %s is %s older than the data for %s\n"+
				"  The volumes are consistent only if %[1]s did not change in between.",
				name, output.Duration(int64(max(1, lag.Seconds()))), newest)
		}
	}
}
