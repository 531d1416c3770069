package restore

import (
	"testing"
	"time"

	"colloid.net/cli/volumes"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

func TestAReleaseEndsBeforeTheMigrationOfTheNext(t *testing.T) {
	now := time.Now()
	taken := func(minutesAgo time.Duration, reason string) *volumes.Snapshot {
		return &volumes.Snapshot{Time: now.Add(-minutesAgo * time.Minute), Reason: reason, Label: volumes.Label{ID: minutesAgo.String(), Release: 3}}
	}

	const run = volumepb.ReasonBeforeRun
	list := []*volumes.Snapshot{taken(0, volumepb.ReasonBeforeRelease), taken(1, run), taken(50, run), taken(70, run), taken(90, run)}
	all, release := Snapshots{"db-0": list}, api.Release{Number: 3}
	if end := all.endOf(release); all.newest(end.includes).Time != list[2].Time || end.older != list[3] {
		t.Errorf("the release ends with %+v", end)
	}

	list[0].Reason = volumepb.ReasonBeforeRestore
	if end := all.endOf(release); all.newest(end.includes).Time != now {
		t.Errorf("a restore cannot be undone: %+v", end)
	}
}
