package backup

import (
	"encoding/json"
	"reflect"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/test/compat"
)

// Backups outlive the cluster that made them, so every later version must find them in restic's list of snapshots.
func TestCompatibilityOfTheCatalog(t *testing.T) {
	started := time.Date(2026, 1, 2, 3, 4, 5, 6, time.UTC)
	want := api.Backup{
		ID: "b1", Cluster: "c1", Time: started, Finished: started.Add(time.Minute), Requested: true,
		Projects: []string{"shop"}, Volumes: []api.BackupVolume{{Name: "db-0", Bytes: 7}}, Missing: []string{"cache-0"},
	}

	record := func(t *testing.T, path string) {
		saved := func(id, file string, tags []string) snapshot {
			return snapshot{ID: id, Time: want.Finished, Paths: []string{"/" + file}, Hostname: hostPrefix + want.Cluster,
				Tags: append(tags, tagBackup+want.ID)}
		}
		compat.WriteJSON(t, path, []snapshot{saved("s1", volumeFile("db-0"), nil), saved("s2", api.BackupDefinitions, tagsOf(want))})
	}

	compat.Each(t, "snapshots.json", record, func(t *testing.T, path string) {
		var listing json.RawMessage
		compat.ReadJSON(t, path, &listing)
		c, err := parseCatalog(listing)
		if err != nil || !reflect.DeepEqual(c.backups(), []api.Backup{want}) {
			t.Fatalf("got %+v, %v; want %+v", c.backups(), err, want)
		}

		for name, wantID := range map[string]string{"db-0": "s1", api.BackupDefinitions: "s2"} {
			if id, _, err := c.find(want.ID, name); id != wantID {
				t.Errorf("%s is in snapshot %q, %v; want %s", name, id, err, wantID)
			}
		}
	})
}
