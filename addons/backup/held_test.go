package backup

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// heldPreview returns the definitions of twoProjects while a plan holds the preview, which has a volume.
func heldPreview(t *testing.T, plan [32]byte) (source, []definition) {
	blocks, err := workload.Parse("test", []byte("spread a { process /a; project preview }"))
	if err != nil {
		t.Fatal(err)
	}

	spec := blocks[0].Spec
	spec.RestoreID, spec.Restore = 1, workload.Restore{Phase: workload.RestoreReplacing, Run: 1, Plan: plan}
	value, err := workload.Encode(spec)
	if err != nil {
		t.Fatal(err)
	}

	entries, _ := json.Marshal(api.Entries{Entries: []api.EntryValue{{Value: value}}})
	cell := twoProjects(api.CodeGet, api.AppendReply(nil, entries))
	all, err := cell.definitions(new(api.Status))
	if err != nil || len(all) != 2 {
		t.Fatalf("got %+v, %v", all, err)
	}

	all[0].spec.Volumes = []workload.Volume{{Name: "data"}}
	return cell, all
}

func TestAHeldProjectIsLateButNoFailure(t *testing.T) {
	broken := errors.New("the disk is broken")
	for name, c := range map[string]struct {
		plan    [32]byte
		spoil   func(*job)
		says    string
		isFault bool
	}{
		"move":                   {workload.MovePlan, func(*job) {}, "being moved from Docker", false},
		"restore":                {sha256.Sum256(nil), func(*job) {}, "being restored", false},
		"move and a lost volume": {workload.MovePlan, func(j *job) { j.noteMissing("other-0", broken) }, broken.Error(), true},
		"move and a failed full backup": {workload.MovePlan, func(j *job) {
			j.Volumes = []api.BackupVolume{{Name: "other-0"}}
			j.uploadErrors["other-0"] = broken
		}, broken.Error(), true},
	} {
		cell, definitions := heldPreview(t, c.plan)
		volume := definitions[0].spec.VolumeGroup(definitions[0].Key, 0)
		status := &api.Status{Volumes: []api.VolumeStatus{{Name: volume, Owner: "1"}}}

		j := newJob(cell, &repository{policy: defaultPolicy}, false)
		j.noteVolumes(j.captureAll(t.Context(), status, definitions))
		j.noteDefinitions(definitions)
		c.spoil(j)

		err := j.shortfall()
		if err == nil || !strings.Contains(err.Error(), c.says) || !slices.Equal(j.Incomplete, []string{"preview"}) {
			t.Errorf("%s: the backup is incomplete for %v: %v", name, j.Incomplete, err)
		}

		// The hold has outlasted the grace period.
		s := &schedule{policy: defaultPolicy}
		now := epoch.Add(time.Hour)
		s.observe(api.BackupTurn{Cluster: "c", HasWorkloads: true}, epoch)
		s.saved(lacking(now, "preview"), err, now)
		s.listed(catalogOf(snapshotsOf(lacking(epoch, "preview")), snapshotsOf(lacking(now, "preview"))), nil, now)

		if report := s.report(api.BackupIdle, now); (report.Problem != "") != c.isFault || report.OverdueProjects != "preview" {
			t.Errorf("%s: the problem is %q, and %q is overdue", name, report.Problem, report.OverdueProjects)
		}
	}
}
