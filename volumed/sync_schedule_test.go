package volumed

import (
	"testing"
	"time"

	"colloid.net/ipc/volumepb"
)

func TestASynchronousVolumeSleepsUntilItsNearestDeadline(t *testing.T) {
	at := func(second int) time.Time { return time.Date(2026, 1, 1, 0, 0, second, 0, time.UTC) }
	owner := &volumepb.History{Role: volumepb.Role_ROLE_OWN, EverySeconds: 10}

	for name, test := range map[string]struct {
		volume *syncVolume
		want   *volumepb.History
		second int
	}{
		"not the owner":  {&syncVolume{}, &volumepb.History{EverySeconds: 10}, 30},
		"no schedule":    {&syncVolume{}, &volumepb.History{Role: volumepb.Role_ROLE_OWN}, 30},
		"next round":     {&syncVolume{}, owner, 20},
		"first snapshot": {&syncVolume{created: at(7)}, owner, 17},
		"retry":          {&syncVolume{schedule: task{due: at(14)}}, owner, 14},
		"past retry":     {&syncVolume{schedule: task{due: at(9)}}, owner, 20},
		"prepared image": {&syncVolume{prepared: &preparedDisk{}}, owner, 11},
	} {
		if got := test.volume.nextStep(at(10), test.want); !got.Equal(at(test.second)) {
			t.Errorf("%s: the next step is at %v, want second %d", name, got, test.second)
		}
	}
}
