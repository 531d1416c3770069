package e2e

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
)

// The checker ROUND in cli/restore assumes these rounds.
func TestBothKindsOfVolumeTakePartInAProjectsRounds(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startBackups(t, 3, syncHelpers...)
	const service = "stateful %s { process %s; port %d; project shop; %s }\n"
	f.applyText("%s", fmt.Sprintf(service, "db", f.Program("hello"), f.port, "replication sync; volume data /data size=64mb")+
		fmt.Sprintf(service, "files", f.Program("hello"), f.port+1, "replication snapshot; volume data /data every=5s"))
	f.awaitStatus("both volumes", func(s *api.Status) bool { return len(s.Volumes) == 2 && s.Volumes[0].Serving && s.Volumes[1].Serving })

	type snapshot struct {
		ID           string
		Round, Until time.Time
	}
	list := func(volume string) []snapshot {
		var history struct{ Snapshots []snapshot }
		f.must(json.Unmarshal([]byte(f.run(f.Cells[0], 0, "volumes", "history", volume, "-o", "json")), &history))
		return history.Snapshots
	}

	var round []snapshot
	testenv.Eventually(t, "a round with a snapshot of each volume", func() bool {
		for _, cell := range f.Cells {
			f.must(shellIn(cell.Directory, "for d in mountd/groups/db-0/live/data "+cell.VolumePath("files-0", "live/data")+
				"; do [ ! -d $d ] || date >$d/note; done"))
		}
		time.Sleep(time.Second)

		round = []snapshot{list("files")[0]}
		round = append(round, slices.DeleteFunc(list("db"), func(s snapshot) bool { return !s.Round.Equal(round[0].Round) })...)
		return len(round) == 2 && !round[0].Round.IsZero()
	})

	end := slices.MaxFunc(round, func(a, b snapshot) int { return a.Until.Compare(b.Until) }).Until
	plan := f.backup(0, "restore", "shop", "--at", end.Format(time.RFC3339Nano), "--dry-run")
	if !strings.Contains(plan, round[0].ID) || !strings.Contains(plan, round[1].ID) {
		t.Errorf("the round is %v, but the plan is:\n%s", round, plan)
	}
}
