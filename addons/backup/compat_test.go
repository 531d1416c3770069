package backup

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"io"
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

func TestCompatibilityOfDiskImages(t *testing.T) {
	type repository struct {
		Snapshots []snapshot
		Files     map[string][]byte // compressed with gzip
		Images    map[string]testImage
	}

	record := func(t *testing.T, path string) {
		f := newDiskFixture(t)
		f.present = testImage{0: 1}
		f.backUp(0)
		f.present = testImage{}
		f.write(0, 3, 2)
		f.backUp(time.Minute)

		for id, content := range f.storage.files {
			var compressed bytes.Buffer
			w := gzip.NewWriter(&compressed)
			w.Write(content)
			w.Close()
			f.storage.files[id] = compressed.Bytes()
		}
		compat.WriteJSON(t, path, repository{f.storage.snapshots, f.storage.files, f.saved})
	}

	compat.Each(t, "disk-images.json", record, func(t *testing.T, path string) {
		var saved repository
		compat.ReadJSON(t, path, &saved)

		f := newDiskFixture(t)
		f.storage.snapshots, f.saved = saved.Snapshots, saved.Images
		for id, compressed := range saved.Files {
			r, _ := gzip.NewReader(bytes.NewReader(compressed))
			f.storage.files[id], _ = io.ReadAll(r)
		}
		for id := range f.saved {
			f.expectRestorable(id)
		}
	})
}
