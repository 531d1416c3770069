package backup

import (
	"errors"
	"slices"
	"testing"
	"time"

	"colloid.net/ipc/api"
)

func TestThePromotedHistoryWinsInTheRepository(t *testing.T) {
	f := newDiskFixture(t)
	backUp := func(volume string, promotions uint64) string {
		f.generation = api.Generation{Volume: volume, Promotions: promotions}
		f.write(0, int64(1+len(f.saved)), 2)
		return f.backUp(5 * time.Minute).ID
	}

	before, promoted := backUp("a", 0), backUp("a", 1)
	f.schedule.attempted, f.schedule.busySince = f.now, f.now
	backUp("a", 0) // the old owner had not seen that backup yet

	known := f.catalog()
	if newest := known.states()[f.name].in.ID; newest != promoted || !slices.Contains(known.last().Missing, f.name) {
		t.Errorf("the newest state is in %s, want %s", newest, promoted)
	}

	f.schedule.catalog = known
	if !f.schedule.isBackupDue(f.now) {
		t.Error("the old owner's backup has taken the place of the new owner's")
	}

	f.storage.forget(Retention{All: time.Second}.expired(known, f.now.Add(1000*time.Hour))...)
	f.expectRestorable(before)
	f.expectRestorable(promoted)

	// A volume that was removed and created again starts anew.
	if id := backUp("b", 0); f.catalog().states()[f.name].in.ID != id {
		t.Error("a new volume counts as superseded")
	}
}

func TestAHostSavesNoSupersededVolume(t *testing.T) {
	of := func(volume string, promotions uint64) *capture {
		return &capture{Generation: api.Generation{Volume: volume, Promotions: promotions}}
	}
	j := &job{catalog: catalog{{Volumes: []api.BackupVolume{of("a", 1).BackupVolume}}}}

	old, current, other := of("a", 0), of("a", 1), of("b", 0)
	if err := j.refuseSuperseded([]*capture{old, current, other}); old.err == nil || errors.Join(err, current.err, other.err) != nil {
		t.Errorf("got %v; the volumes have %v, %v and %v", err, old.err, current.err, other.err)
	}
	if err := j.refuseSuperseded([]*capture{of("a", 0)}); !errors.Is(err, errSuperseded) {
		t.Errorf("a host with nothing else to save gets %v", err)
	}
}
