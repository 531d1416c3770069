package runnerd

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"colloid.net/runnerd/image"
)

func TestOnlyAGrowingLayerIsBlamedForAFullDisk(t *testing.T) {
	measurement := func(freeMiB uint64, layersMiB ...uint64) *layerSizes {
		m := &layerSizes{at: time.Now(), space: image.Space{Free: freeMiB << 20, Total: 20 << 30, Floor: 1 << 30}, sizes: map[containerRun]uint64{}}
		for i, size := range layersMiB {
			m.sizes[containerRun{epoch: i + 1}] = size << 20
		}
		return m
	}

	for name, c := range map[string]struct {
		before, now *layerSizes
		want        int // the culprit's position, from 1
	}{
		"a pull beside a large idle layer": {measurement(3000, 2200), measurement(1800, 2201), 0},
		"a new writer beside it":           {measurement(3000, 2200), measurement(0, 2200, 3000), 2},
		"several small layers":             {measurement(2300, 900, 900, 900), measurement(1900, 1030, 1040, 1030), 2},
		"a trickle on a full disk":         {measurement(1000, 2200), measurement(999, 2201), 0},
		"a log before volumes lose space":  {measurement(2620, 9000), measurement(2560, 9060), 1},
		"a small writer after they have":   {measurement(2200, 10), measurement(2100, 110), 0},
		"the same writer near the end":     {measurement(1000, 10), measurement(700, 310), 1},
		"enough space":                     {measurement(9000, 0), measurement(3000, 6000), 0},
	} {
		culprit, found, _ := findCulprit(c.before, c.now)
		if found != (c.want != 0) || found && culprit.epoch != c.want {
			t.Errorf("%s: found %t, layer %d; want %d", name, found, culprit.epoch, c.want)
		}
	}
}

func TestKeptLayerHasNotGrownByARestart(t *testing.T) {
	before := layerSizes{at: time.Now(), space: image.Space{Free: 1000, Total: 2000, Floor: 100}, kept: map[string]uint64{"layer": 450, "volumes": 450}}
	run := containerRun{epoch: 2, kept: "layer", volumes: "volumes"}
	now := layerSizes{space: image.Space{Free: 100, Total: 2000, Floor: 100}, sizes: map[containerRun]uint64{run: 900}}
	if _, found, _ := findCulprit(&before, &now); found {
		t.Error("a container that has written nothing would be stopped")
	}
}

func TestAlarmNamesAContainerWhoseFilesMakeTheDifference(t *testing.T) {
	for name, c := range map[string]struct {
		freeMiB, filesMiB uint64 // of 1000
		want              bool
	}{
		"enough space":             {160, 800, false},
		"before snapshots go":      {140, 800, true},
		"a full disk":              {0, 800, true},
		"something else has it":    {10, 50, false},
		"a few files near the end": {140, 5, false},
	} {
		m := layerSizes{space: image.Space{Free: c.freeMiB << 20, Total: 1000 << 20}, largest: fileHolder{key: "spread.web", anonymous: c.filesMiB << 20}}
		if alarms := m.alarms(); (len(alarms) > 0) != c.want {
			t.Errorf("%s: got %v", name, alarms)
		}
	}
}

func TestAnOperatorGetsTimeToDeleteFiles(t *testing.T) {
	run, space := containerRun{epoch: 2, kept: "layer"}, image.Space{Free: 2550, Total: 20000, Floor: 1000}
	before := layerSizes{at: time.Now(), space: space, kept: map[string]uint64{"layer": 9000}}
	for written, want := range map[uint64]bool{100: false, 1000: true} {
		now := layerSizes{space: space, sizes: map[containerRun]uint64{run: 9000 + written}, cleaning: run}
		now.space.Free -= written
		if _, found, _ := findCulprit(&before, &now); found != want {
			t.Errorf("after %d bytes: stopped %t", written, found)
		}
	}
}

func TestLargestFilesAreNamedByTheirPathsInTheContainer(t *testing.T) {
	layer := filepath.Join(t.TempDir(), "layer")
	for name, mebibytes := range map[string]int{"a": 1, "var/log/app.log": 4, "var/b": 2, "../volume/rows": 3, "small": 0} {
		path := filepath.Join(layer, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, make([]byte, mebibytes<<20), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	directories := map[string]string{"/": layer, "/data": filepath.Join(layer, "../volume"), "/gone": filepath.Join(layer, "gone")}
	if got, want := largestFiles(directories), "/var/log/app.log (4 MiB), /data/rows (3 MiB), /var/b (2 MiB)"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
