package restore

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

func definitionsOf(t testing.TB, text string) (saved []api.BackupDefinition) {
	blocks, err := workload.Parse("test", []byte(text))
	if err != nil {
		t.Fatal(err)
	}

	for _, block := range blocks {
		spec, _ := workload.Encode(block.Spec)
		saved = append(saved, api.BackupDefinition{Key: block.Key(), Spec: spec})
	}

	return saved
}

const shop = `stateful db { process /bin/db; project shop; replicas 2; volume data /data }
	spread web { process /bin/web; project shop }
	stateful wiki { process /bin/wiki; volume data /data }`

func TestPlan(t *testing.T) {
	whole := api.Backup{ID: "b", Projects: []string{"shop"},
		Volumes: []api.BackupVolume{{Name: "db-0"}, {Name: "db-1"}, {Name: "old-0"}, {Name: "wiki-0"}}}
	partial := api.Backup{ID: "b", Projects: whole.Projects, Volumes: whole.Volumes[1:], Missing: []string{"db-0"}}
	running := cluster{volumes: map[string]bool{"db-0": true}, workloads: map[string]*workload.Spec{"stateful.db": {Project: "shop"}}}

	for _, c := range []struct {
		backup  api.Backup
		project string
		now     cluster
		want    string
	}{
		{whole, "shop", cluster{}, "shop gets [db-0 db-1] and [stateful.db spread.web]"},
		{whole, "shop", running, "shop gets [db-0 db-1] and [spread.web]"},
		{whole, "wiki", running, "wiki gets [wiki-0] and [stateful.wiki]"},
		{whole, "old-0", cluster{}, `backup b has no project "old-0"`},
		{partial, "shop", cluster{}, "db cannot be restored from backup b"},
	} {
		saved := definitionsOf(t, "spread preview { process /a }; "+shop)
		saved[0].Environment = []byte("malformed")

		p, err := selectProject(c.backup, "", saved, c.project, c.now)
		if err != nil {
			if !strings.HasPrefix(err.Error(), c.want) {
				t.Errorf("%q: %v, want %s", c.project, err, c.want)
			}
			continue
		}

		var created []string
		for _, d := range p.Create {
			created = append(created, d.Key)
		}

		if got := fmt.Sprint(p.Project, " gets ", slices.Sorted(maps.Keys(p.State.Volumes)), " and ", created); got != c.want {
			t.Errorf("%q: got %s, want %s", c.project, got, c.want)
		}
	}
}

func TestBackupThatLacksAVolumeNeedsForce(t *testing.T) {
	partial := api.Backup{ID: "b", Volumes: []api.BackupVolume{{Name: "db-1"}, {Name: "wiki-0"}}, Missing: []string{"db-0"}}
	running := cluster{volumes: map[string]bool{"db-0": true}}

	for _, c := range []struct {
		project                       string
		isForced, isRefused, isWarned bool
	}{
		{project: "shop", isRefused: true},
		{project: "shop", isForced: true, isWarned: true},
		{project: "wiki"},
	} {
		p, err := selectProject(partial, "", definitionsOf(t, shop), c.project, running)
		if err != nil {
			t.Fatal(err)
		}

		p.AllowsGaps = c.isForced
		err = p.checkMissing()
		if (err != nil) != c.isRefused || (len(p.warnings) > 0) != c.isWarned {
			t.Errorf("%+v: got the error %v and the warnings %q", c, err, p.warnings)
		}
	}
}

func TestTheNewerStateIsChosen(t *testing.T) {
	state := func(seconds ...int64) State {
		st := State{Backup: &api.Backup{Cluster: "this"}, Volumes: map[string]VolumeState{}}
		for i, second := range seconds {
			st.Volumes[fmt.Sprint("db-", i)] = VolumeState{Time: time.Unix(second, 0)}
		}
		return st
	}

	for _, c := range []struct {
		saved, onHosts State
		wantsBackup    bool
	}{
		{state(5, 5), state(5, 5), false},
		{state(5, 5), state(9, 9), false},
		{state(9, 5), state(5, 5), true},
		{state(5, 5), state(9), true},
		{state(9), state(5, 5), false},
		{state(5), state(), true},
	} {
		if got := isBetter(c.saved, c.onHosts, []string{"db-0", "db-1"}, "this"); got != c.wantsBackup {
			t.Errorf("backup %v, hosts %v: the backup is chosen: %v", c.saved.Volumes, c.onHosts.Volumes, got)
		}
	}
}

func TestPlanWarnsOfAMixtureOfReleases(t *testing.T) {
	saved := definitionsOf(t, shop)
	saved[1].Behind = true
	p, err := selectProject(api.Backup{}, "", saved, "shop", cluster{})
	if err != nil {
		t.Fatal(err)
	}

	got := strings.Join(p.warnings, "\n")
	if !strings.Contains(got, "project shop is restored as a MIXTURE") || !strings.Contains(got, "reached web\n  Apply") {
		t.Errorf("got %s", got)
	}
}

func TestChooseBackup(t *testing.T) {
	db := []api.BackupVolume{{Name: "db-0"}}
	now := time.Unix(1e9, 0)
	listed := []api.Backup{
		{ID: "future", Cluster: "old", Volumes: db, Projects: []string{"shop"}, Time: now.Add(time.Hour)},
		{ID: "partial", Cluster: "new", Volumes: db, Missing: []string{"wiki-0"}},
		{ID: "whole", Cluster: "old", Volumes: db, Projects: []string{"shop"}},
	}

	for name, want := range map[string]string{"": "", "shop": "whole", "db": "", "typo": ""} {
		if got, _ := chooseBackup(listed, "", name, now); got.ID != want {
			t.Errorf("%q: got %q, want %q", name, got.ID, want)
		}
	}

	spared := api.Backup{ID: "spared", Cluster: "old", Projects: []string{"shop"}, Missing: []string{"wiki-0"}}
	if got, err := chooseBackup([]api.Backup{spared, listed[2]}, "", "shop", now); got.ID != spared.ID {
		t.Errorf("the volume of another project sets this one back to %q, %v", got.ID, err)
	}

	if _, err := chooseBackup(listed, "whole", "typo", now); err == nil {
		t.Error("an unknown name selects everything")
	}
}

func TestNoChosenBackupHasDataFromAfterTheTime(t *testing.T) {
	at := time.Unix(1e9, 0)
	taken := func(id string, after time.Duration) api.Backup {
		return api.Backup{ID: id, Time: at.Add(after - time.Minute), Volumes: []api.BackupVolume{{Name: "db-0", Time: at.Add(after)}}}
	}

	got, err := choice{at: at}.choose([]api.Backup{taken("late", time.Second), taken("early", -time.Hour)}, "db", "")
	if got.ID != "early" {
		t.Errorf("got %q, %v", got.ID, err)
	}
}

func FuzzDecodeDefinition(f *testing.F) {
	f.Add(definitionsOf(f, shop)[0].Spec, []byte{})
	f.Fuzz(func(t *testing.T, spec, environment []byte) {
		d, err := decodeDefinition(api.BackupDefinition{Key: "stateful.db", Spec: spec, Environment: environment})
		if err == nil && d.Spec.Validate() != nil {
			t.Error("an invalid workload was accepted")
		}
	})
}

func TestEachProjectComesFromItsNewestIntactBackup(t *testing.T) {
	backup := func(second int64, projects, incomplete string) api.Backup {
		return api.Backup{ID: fmt.Sprint(second), Time: time.Unix(second, 0), Projects: strings.Fields(projects),
			Missing: strings.Fields(incomplete), Incomplete: strings.Fields(incomplete)}
	}

	s, err := choice{}.chooseSources([]api.Backup{
		backup(3, "blog preview shop", "blog preview"), backup(2, "blog deleted preview shop", "preview"), backup(1, "blog deleted shop", ""),
	}, "", "")

	var got []string
	for _, project := range s.projects(cluster{}) {
		got = append(got, project+"@"+s.of(project).ID)
	}
	if want := []string{"shop@3", "blog@2", "preview@"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}

func TestARebuiltClusterPrefersItsOwnBackupsOfWhatItHasRestored(t *testing.T) {
	projects := []string{"shop", "wiki"}
	listed := []api.Backup{
		{ID: "new", Cluster: "rebuilt", Projects: projects, Restored: []string{"shop"}},
		{ID: "old", Cluster: "first", Projects: projects},
	}

	for _, test := range []struct{ cluster, project, want string }{
		{"rebuilt", "shop", "new"},
		{"rebuilt", "wiki", ""}, // it was deployed without its data
		{"rebuilt", "", ""},
		{"first", "shop", "old"}, // the other cluster is a drill
		{"first", "", "old"},
		{"third", "shop", ""},
	} {
		if got, err := (choice{}).choose(listed, test.project, test.cluster); got.ID != test.want {
			t.Errorf("%+v: got %q, %v", test, got.ID, err)
		}
	}
}
