package backup

import (
	"encoding/json"
	"errors"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// lacking returns a backup of the projects preview and shop, in which some of them are incomplete.
func lacking(at time.Time, projects ...string) api.Backup {
	b := backupAt(at)
	b.Projects = []string{"preview", "shop"}
	b.Incomplete = projects
	for _, project := range projects {
		b.Missing = append(b.Missing, "spread."+project)
	}
	return b
}

func TestEachProjectKeepsItsNewestIntactBackup(t *testing.T) {
	intact := lacking(epoch.Add(time.Hour), "preview")
	all := [][]snapshot{snapshotsOf(lacking(epoch, "preview")), snapshotsOf(intact)}
	for day := 1; day <= 5; day++ {
		all = append(all, snapshotsOf(lacking(epoch.AddDate(0, 0, day), "preview", "shop")))
	}

	expired := Retention{All: time.Hour, Daily: 2}.expired(catalogOf(all...), epoch.AddDate(0, 0, 9))
	if len(expired) == 0 || slices.Contains(expired, intact.ID+"/"+api.BackupDefinitions) {
		t.Errorf("expired %v", expired)
	}
}

func TestAFailingProjectLeavesTheScheduleAlone(t *testing.T) {
	s := &schedule{policy: defaultPolicy}
	s.observe(api.BackupTurn{Cluster: "c", HasWorkloads: true}, epoch.Add(-time.Hour))

	var all [][]snapshot
	var minutes []int
	for minute := range 21 {
		now := epoch.Add(time.Duration(minute) * time.Minute)
		if s.isBackupDue(now) {
			minutes = append(minutes, minute)
			all = append(all, snapshotsOf(lacking(now, "preview")))
			s.saved(lacking(now, "preview"), errors.New("incomplete"), now)
			s.listed(catalogOf(all...), nil, now)
		}
	}
	if want := []int{0, 1, 3, 5, 10, 15, 20}; !slices.Equal(minutes, want) {
		t.Errorf("backups began at the minutes %v, want %v", minutes, want)
	}

	now := epoch.Add(20 * time.Minute)
	report := s.report(api.BackupIdle, now)
	if !report.Last.Equal(now) || report.OverdueProjects != "preview" || report.Overdue.After(now) || report.Problem == "" {
		t.Errorf("got %+v", report)
	}
}

// twoProjects plays a meshd with one workload in each of the projects preview and shop. Calls with a code that concern the
// preview get the reply spoiled.
func twoProjects(spoiledCode api.Code, spoiled []byte) source {
	answer := func(code api.Code, request string) []byte {
		var document any
		switch {
		case code == spoiledCode && strings.Contains(request, "preview"):
			return spoiled
		case code == api.CodeList && request == "spread.":
			document = api.KeyList{Keys: []string{"spread.preview", "spread.shop"}}
		case code == api.CodeGet && strings.HasPrefix(request, "spread."):
			blocks, _ := workload.Parse("test", []byte("spread a { process /a; project "+strings.TrimPrefix(request, "spread.")+" }"))
			blocks[0].Spec.EnvironmentDigest[0] = 1
			value, _ := workload.Encode(blocks[0].Spec)
			document = api.Entries{Entries: []api.EntryValue{{Value: value}}}
		case code == api.CodeBackupEnvironment:
			value, _ := workload.EncodeEnvironment(&workload.Environment{Files: []workload.File{{Path: "/a", Mode: 0o644}}})
			return api.AppendReply(nil, value)
		}

		text, _ := json.Marshal(document)
		return api.AppendReply(nil, text)
	}

	return source{func() (net.Conn, error) {
		near, far := net.Pipe()
		go func() {
			for {
				code, request, err := api.ReadFrame(far, api.RequestMax, nil)
				if err != nil {
					return
				}
				far.Write(answer(api.Code(code), string(request)))
			}
		}()
		return near, nil
	}}
}

func TestAMalformedWorkloadSpoilsOnlyItsOwnProject(t *testing.T) {
	launch, err := workload.EncodeEnvironment(&workload.Environment{Launch: []byte("malformed")})
	if err != nil {
		t.Fatal(err)
	}

	for name, cell := range map[string]source{
		"launch settings": twoProjects(api.CodeBackupEnvironment, api.AppendReply(nil, launch)),
		"environment":     twoProjects(api.CodeBackupEnvironment, api.AppendReply(nil, []byte("malformed"))),
		"releases":        twoProjects(api.CodeReleases, api.AppendError(nil, api.ErrorIO, "unreadable")),
	} {
		all, err := cell.definitions(new(api.Status))
		if err != nil || len(all) != 2 || all[0].Problem == "" || all[1].Problem != "" || all[1].Text == "" {
			t.Errorf("%s: got %+v, %v", name, all, err)
		}
	}
}

func TestAProjectThatIsDeletedDuringABackupIsNotIntactInIt(t *testing.T) {
	const key = "stateful.db"
	spec := &workload.Spec{Project: "shop", Volumes: []workload.Volume{{Name: "data"}}}
	db := definition{Key: key, spec: spec}
	used := spec.VolumeGroup(key, 0)
	before := &api.Status{Volumes: []api.VolumeStatus{{Name: used, Owner: "1"}, {Name: "unused-0", Owner: "1"}}}

	cellWithoutVolumes := twoProjects(0, nil)
	j := newJob(cellWithoutVolumes, &repository{policy: defaultPolicy}, true)
	j.noteVolumes(j.captureAll(t.Context(), before, []definition{db}))
	j.noteNeeds(db)

	if !slices.Equal(j.Missing, []string{used}) || !slices.Equal(j.incompleteProjects(), []string{"shop"}) {
		t.Errorf("the backup lacks %v, and is incomplete for %v: %v", j.Missing, j.incompleteProjects(), j.failures)
	}
}

func TestAnImageIsNotSavedUnderTheNameOfAnotherProjects(t *testing.T) {
	shop := definition{spec: &workload.Spec{Project: "shop", Image: "localhost/shop-web", ImageDigest: [32]byte{1}}}
	for name, want := range map[string]string{"localhost/shop-web": "", "localhost/shop-web:latest": "", "localhost/own": "localhost/own"} {
		preview := definition{spec: &workload.Spec{Project: "preview", Image: name, ImageDigest: [32]byte{2}}}
		if got := withoutContestedName(&preview, []definition{preview, shop}).Image; got != want {
			t.Errorf("%s is saved as %q, want %q", name, got, want)
		}
	}
}

// measuredBuffer records the size of its largest write.
type measuredBuffer struct {
	text    []byte
	largest int
}

func (b *measuredBuffer) Write(p []byte) (int, error) {
	b.text = append(b.text, p...)
	b.largest = max(b.largest, len(p))
	return len(p), nil
}

func TestDefinitionsAreEncodedOneAtATime(t *testing.T) {
	d := definition{Text: strings.Repeat("<", 1000)}
	var file measuredBuffer
	if err := writeDefinitions(&file, []definition{d, d, d}); err != nil || file.largest > 2*len(d.Text) {
		t.Errorf("the largest write has %d bytes, and the error is %v", file.largest, err)
	}

	var saved []api.BackupDefinition
	if err := json.Unmarshal(file.text, &saved); err != nil || len(saved) != 3 || saved[2].Text != d.Text {
		t.Errorf("read %d definitions, %v", len(saved), err)
	}
}

func TestBackupNotesWhichWorkloadsLackedRoom(t *testing.T) {
	for state, want := range map[api.WorkloadState]bool{api.WorkloadUnsatisfied: true, api.WorkloadOK: false} {
		all, err := twoProjects(0, nil).definitions(&api.Status{Workloads: []api.WorkloadStatus{{Key: "spread.preview", State: state}}})
		if err != nil || all[0].Unsatisfied != want || all[1].Unsatisfied {
			t.Errorf("%s: got %+v, %v", state, all, err)
		}
	}
}
