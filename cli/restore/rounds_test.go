package restore

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"colloid.net/cli/volumes"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

// simulatedProject has volumes that change at random. A snapshot's Bytes stand for the version of its data.
type simulatedProject struct {
	snapshots Snapshots
	rounds    []map[string]uint64 // the true versions in each round
}

var simulatedVolumes = []string{"cache", "db", "uploads"}

// simulateRounds makes volumes miss some rounds and lose some snapshots, each with the given probability.
func simulateRounds(random *rand.Rand, start time.Time, every time.Duration, count int, faults float64) simulatedProject {
	p := simulatedProject{snapshots: Snapshots{}}
	for range count {
		p.rounds = append(p.rounds, map[string]uint64{})
	}

	for _, name := range simulatedVolumes {
		var version uint64
		var list []*volumes.Snapshot
		activity := random.Float64()

		for n, versions := range p.rounds {
			if random.Float64() < activity {
				version++
			}
			versions[name] = version

			round := start.Add(time.Duration(n) * every)
			taken := round.Add(time.Duration(random.Int64N(int64(3 * time.Second))))
			switch {
			case random.Float64() < faults:
			case len(list) > 0 && list[0].Bytes == version:
				list[0].Until = taken
			default:
				list = slices.Insert(list, 0, &volumes.Snapshot{Time: taken, Until: taken, Round: round, Bytes: version})
			}
		}

		p.snapshots[name] = slices.DeleteFunc(list, func(*volumes.Snapshot) bool { return random.Float64() < faults })
	}
	return p
}

// hasExisted reports whether the volumes had all parts of a state in one round.
func (p simulatedProject) hasExisted(st State) bool {
	return slices.ContainsFunc(p.rounds, func(versions map[string]uint64) bool {
		for name, v := range st.Volumes {
			if v.Bytes != versions[name] {
				return false
			}
		}
		return true
	})
}

// This is the checker ROUND. Without faults, a restore must also find a round, however long a volume has been idle.
func TestARestoreUsesOneRoundOrWarns(t *testing.T) {
	const count = 30
	start := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		every := []time.Duration{10 * time.Second, 5 * time.Minute, time.Hour}[seed%3]
		faults := float64(seed%2) / 4
		p := simulateRounds(random, start, every, count, faults)

		for n := range time.Duration(count) {
			limit := start.Add(n*every + time.Duration(random.Int64N(int64(6*time.Second))))
			r := &Restore{plan: &restorePlan{}, state: p.snapshots.At(limit)}
			for name := range r.state.Volumes {
				r.plan.Volumes = append(r.plan.Volumes, VolumeChange{Name: name})
			}

			r.compareTimes()
			if !r.mixesTimes && !p.hasExisted(r.state) {
				t.Fatalf("ROUND: seed %d: the state %+v never existed, and there is no warning", seed, r.state)
			}
			if r.state.Time.After(limit) || (r.mixesTimes && faults == 0 && every < roundSearchMax) {
				t.Fatalf("ROUND: seed %d: the state for %v is %+v: %v", seed, limit, r.state, r.changes)
			}
		}
	}
}

func TestARoundDuringARestoreIsNotUsed(t *testing.T) {
	const replaced, restored = 1, 2
	at := func(minute int64) time.Time { return time.Unix(60*minute, 0) }
	round := func(minute int64, version uint64) *volumes.Snapshot {
		return &volumes.Snapshot{Time: at(minute), Until: at(minute), Round: at(minute), Bytes: version}
	}
	step := func(minute int64, reason string, version uint64) *volumes.Snapshot {
		return &volumes.Snapshot{Time: at(minute), Reason: reason, Label: volumes.Label{ID: "7"}, Bytes: version}
	}

	const before, after = volumepb.ReasonBeforeRestore, volumepb.ReasonAfterRestore
	all := Snapshots{
		"db":      {round(10, restored), round(5, restored), step(4, after, restored), step(3, before, replaced)},
		"uploads": {round(10, restored), step(7, after, restored), round(5, replaced), step(3, before, replaced)},
	}
	for minute, want := range map[int64]uint64{4: replaced, 6: replaced, 7: restored, 10: restored} {
		if st := all.At(at(minute)); st.Volumes["db"].Bytes != want || st.Volumes["uploads"].Bytes != want {
			t.Errorf("the state for minute %d is %+v, want version %d", minute, st.Volumes, want)
		}
	}
}

func TestAHalfRestoredProjectIsNotCopied(t *testing.T) {
	status := &api.Status{Workloads: []api.WorkloadStatus{{Project: "shop", Restoring: true}}}
	if _, err := (&Copier{from: "shop"}).stateOf(t.Context(), nil, status, nil); err == nil {
		t.Error("the copy has got a state")
	}
}
