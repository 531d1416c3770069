package runnerd

import (
	"testing"
	"time"

	"colloid.net/runnerd/image"
)

func TestOnlyAGrowingLayerIsBlamedForAFullDisk(t *testing.T) {
	measurement := func(freeMiB uint64, layersMiB ...uint64) *layerSizes {
		m := &layerSizes{at: time.Now(), space: image.Space{Free: freeMiB << 20, Floor: 1 << 30}, sizes: map[containerRun]uint64{}}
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
		"enough space":                     {measurement(9000, 0), measurement(3000, 6000), 0},
	} {
		culprit, found, _ := findCulprit(c.before, c.now)
		if found != (c.want != 0) || found && culprit.epoch != c.want {
			t.Errorf("%s: found %t, layer %d; want %d", name, found, culprit.epoch, c.want)
		}
	}
}

func TestKeptLayerHasNotGrownByARestart(t *testing.T) {
	before := layerSizes{at: time.Now(), space: image.Space{Free: 1000, Floor: 100}, kept: map[string]uint64{"layer": 900}}
	now := layerSizes{space: image.Space{Free: 100, Floor: 100}, sizes: map[containerRun]uint64{{epoch: 2, kept: "layer"}: 900}}
	if _, found, _ := findCulprit(&before, &now); found {
		t.Error("a container that has written nothing would lose its files")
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
