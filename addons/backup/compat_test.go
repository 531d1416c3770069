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
		ID: "b1", Cluster: "c1", Time: started, Finished: started.Add(time.Minute), Requested: true, Full: true,
		Projects: []string{"shop"}, Missing: []string{"cache-0"},
		Volumes: []api.BackupVolume{{Name: "db-0", Bytes: 7, Time: started, Content: "c0", Added: 9}},
	}

	record := func(t *testing.T, path string) { compat.WriteJSON(t, path, snapshotsOf(want)) }
	compat.Each(t, "snapshots.json", record, func(t *testing.T, path string) {
		var listing json.RawMessage
		compat.ReadJSON(t, path, &listing)
		c, err := parseCatalog(listing)
		if err != nil || !reflect.DeepEqual(c.backups(), []api.Backup{want}) {
			t.Fatalf("got %+v, %v; want %+v", c.backups(), err, want)
		}

		if id, _, err := c.find(want.ID, api.BackupDefinitions); id != "b1/definitions.json" {
			t.Errorf("the definitions are in snapshot %q, %v", id, err)
		}
		if pieces, err := c.findChain(want.ID, "db-0"); len(pieces) != 1 {
			t.Errorf("the volume has %d pieces, %v", len(pieces), err)
		}
	})
}
