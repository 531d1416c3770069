package backup

import (
	"encoding/hex"
	"maps"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

func TestTheBackupFromBeforeADiskImageIsKeptUntilARestore(t *testing.T) {
	testenv.Full(t)
	f := newDiskFixture(t)
	f.backUp(0)
	present, snapshots, newest := maps.Clone(f.present), maps.Clone(f.snapshots), f.newest

	f.write(0, 1, 2)
	f.backUp(time.Minute)
	f.write(0, 2, 2)
	newer := f.backUp(time.Minute)

	f.present, f.snapshots, f.newest = present, snapshots, newest
	f.lineage.Last, f.lineage.Marks = 1, f.lineage.Marks[:1]
	for i, pause := range []time.Duration{time.Minute, archiveInterval, baseInterval, archiveInterval} {
		f.expectRestorable(f.backUp(pause).ID)
		f.storage.forget(Retention{}.expired(f.catalog(), f.now)...)
		if got := f.schedule.progress(f.catalog())[f.name].Newer; got != newer.ID {
			t.Fatalf("the alarm names the backup %q, want %s", got, newer.ID)
		}
		f.write(1, 1, byte(2+i))
	}
	f.expectRestorable(newer.ID)

	f.lineage = volumepb.Lineage{Start: 1000, Last: 1000}
	f.backUp(time.Minute)
	f.storage.forget(Retention{}.expired(f.catalog(), f.now)...)
	if f.catalog().byID()[newer.ID] != nil || f.schedule.progress(f.catalog())[f.name].Newer != "" {
		t.Error("the restore has not ended the alarm")
	}
}

func TestWhenAVolumeHasGoneBackInTime(t *testing.T) {
	same, promoted := api.Generation{Volume: "a"}, api.Generation{Volume: "a", Promotions: 1}
	for name, test := range map[string]struct {
		present              api.Generation
		lineage              *volumepb.Lineage
		wasLone, hasGoneBack bool
	}{
		"later snapshots":             {present: same, lineage: &volumepb.Lineage{Last: 6, Marks: []uint32{3, 7, 9}}},
		"a long time without backups": {present: same, lineage: &volumepb.Lineage{Last: 900, Marks: []uint32{3}}},
		"a restore":                   {present: same, lineage: &volumepb.Lineage{Start: 900, Last: 900}},
		"a new volume":                {present: api.Generation{Volume: "b"}, lineage: &volumepb.Lineage{}},
		"a promoted spare":            {present: promoted, lineage: &volumepb.Lineage{Last: 4}},
		"an image":                    {present: same, lineage: &volumepb.Lineage{Last: 4}, hasGoneBack: true},
		"an image without snapshots":  {present: same, lineage: &volumepb.Lineage{}, hasGoneBack: true},
		"an image that has caught up": {present: same, lineage: &volumepb.Lineage{Last: 6, Marks: []uint32{3, 5, 9}}, hasGoneBack: true},
		"a clone of the only host":    {present: promoted, lineage: &volumepb.Lineage{Last: 4}, wasLone: true, hasGoneBack: true},
	} {
		saved := api.BackupVolume{Generation: same, Serial: 5, Content: hex.EncodeToString(volumepb.SnapshotID(7)), Lone: test.wasLone}
		saved, _ = parseVolumeTag(strings.TrimPrefix(volumeTag(saved, link{}), tagVolume))

		last := state{BackupVolume: saved, in: &entry{}}
		if newer := last.newerThan(test.present, test.lineage); (len(newer) > 0) != test.hasGoneBack {
			t.Errorf("%s: the newer backups are %q", name, newer)
		}
	}
}
