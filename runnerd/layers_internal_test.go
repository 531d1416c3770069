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
