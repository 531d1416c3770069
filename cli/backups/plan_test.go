package backups

import (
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
	running := cluster{volumes: map[string]bool{"db-0": true, "db-1": true, "wiki-0": true},
		workloads: map[string]string{"db": "stateful.db", "wiki": "stateful.wiki"}}

	for _, c := range []struct {
		backup api.Backup
		name   string
		now    cluster
		want   string
	}{
		{whole, "", cluster{}, "create volume db-0, create volume db-1, create volume wiki-0, create db, create web, " +
			"create wiki, SKIP volume old-0"},
		{whole, "shop", running, "REPLACE the data of volume db-0, REPLACE the data of volume db-1, create web, " +
			"keep the present definition of db"},
		{whole, "wiki", running, "REPLACE the data of volume wiki-0"},
		// The other replica must not start empty, and must not be replaced if it exists.
		{whole, "db-1", cluster{}, "create volume db-0, create volume db-1, create db"},
		{whole, "db-1", cluster{volumes: map[string]bool{"db-0": true}}, "create volume db-1, create db"},
		{whole, "old-0", cluster{}, "no workload uses volume old-0"},
		{partial, "shop", cluster{}, "db cannot be restored from backup b"},
	} {
		p, err := makePlan(c.backup, definitionsOf(t, shop), targetIn(c.backup, c.name), c.now)
		if err != nil {
			if !strings.HasPrefix(err.Error(), c.want) {
				t.Errorf("%q: %v, want %s", c.name, err, c.want)
			}
			continue
		}

		var changes []string
		for _, line := range p.describe() {
			changes = append(changes, line[:strings.IndexAny(line+";", ";,")])
		}

		if got := strings.Join(changes, ", "); got != c.want {
			t.Errorf("%q: got %s, want %s", c.name, got, c.want)
		}
	}
}

func TestPlanWarnsOfAMixtureOfReleases(t *testing.T) {
	saved := definitionsOf(t, shop)
	saved[1].Behind = true
	p, err := makePlan(api.Backup{}, saved, target{}, cluster{})
	if err != nil {
		t.Fatal(err)
	}

	got := strings.Join(p.describe(), "\n")
	if !strings.Contains(got, "project shop is restored as a MIXTURE") || !strings.Contains(got, "over web; apply") {
		t.Errorf("got %s", got)
	}
}

func TestChooseBackup(t *testing.T) {
	db := []api.BackupVolume{{Name: "db-0"}}
	now := time.Unix(1e9, 0)
	backups := []api.Backup{
		{ID: "future", Cluster: "old", Volumes: db, Projects: []string{"shop"}, Time: now.Add(time.Hour)},
		{ID: "partial", Cluster: "new", Volumes: db, Missing: []string{"wiki-0"}},
		{ID: "whole", Cluster: "old", Volumes: db, Projects: []string{"shop"}},
	}

	for name, want := range map[string]string{"": "whole", "shop": "whole", "db": "", "typo": ""} {
		if got, _ := chooseBackup(backups, "", name, now); got.ID != want {
			t.Errorf("%q: got %q, want %q", name, got.ID, want)
		}
	}

	if _, err := chooseBackup(backups, "whole", "typo", now); err == nil {
		t.Error("an unknown name selects everything")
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
