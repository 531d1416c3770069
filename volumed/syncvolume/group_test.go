package syncvolume

import (
	"testing"
	"time"

	"colloid.net/ipc/volumepb"
)

func TestASynchronousVolumeSleepsUntilItsNearestDeadline(t *testing.T) {
	at := func(second int) time.Time { return time.Date(2026, 1, 1, 0, 0, second, 0, time.UTC) }
	owner := &volumepb.History{Role: volumepb.Role_ROLE_OWN, EverySeconds: 10}

	for name, test := range map[string]struct {
		group  *group
		want   *volumepb.History
		second int
	}{
		"not the owner":  {&group{}, &volumepb.History{EverySeconds: 10}, 30},
		"no schedule":    {&group{}, &volumepb.History{Role: volumepb.Role_ROLE_OWN}, 30},
		"next round":     {&group{}, owner, 20},
		"first snapshot": {&group{created: at(7)}, owner, 17},
		"retry":          {&group{schedule: task{due: at(14)}}, owner, 14},
		"past retry":     {&group{schedule: task{due: at(9)}}, owner, 20},
		"prepared image": {&group{prepared: &preparedDisk{}}, owner, 11},
	} {
		if got := test.group.nextStep(at(10), test.want); !got.Equal(at(test.second)) {
			t.Errorf("%s: the next step is at %v, want second %d", name, got, test.second)
		}
	}
}
