package sim

import (
	"slices"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/volumes/snapshot"
)

func TestVolumesAvoidFullDisks(t *testing.T) {
	t.Parallel()
	s := newSite(t, 4, Machine{})
	s.pass(5 * time.Second)
	full := s.nodes[2:]
	for _, n := range full {
		n.volumed.tell(func(d *snapshot.Driver) { d.HelperRoom(new(uint32(0))) })
	}

	keys := []string{"stateful.a", "stateful.b", "stateful.c", "stateful.d"}
	for _, key := range keys {
		s.release(key, "/bin/a", 10*time.Second, withVolume)
	}

	s.first().Drain(s.nodes[0], true)
	s.pass(time.Minute)
	for _, key := range keys {
		if !slices.Equal(s.hosts(key), s.nodes[1:2]) {
			t.Fatal(s.describe())
		}
	}

	for _, n := range full {
		if len(n.volumed.groups) > 0 {
			t.Errorf("n%d has got %d replicas", n.Index, len(n.volumed.groups))
		}
	}
	if status := statusOf(t, s.first()); !status.HasAlarm(api.AlarmWorkloadNoFailover) {
		t.Errorf("no warning in %+v", status.Alarms)
	}

	full[0].volumed.tell(func(d *snapshot.Driver) { d.HelperRoom(new(uint32(1000))) })
	until(t, s.World, time.Minute, "replicas on the freed disk", func() bool { return len(full[0].volumed.groups) == len(keys) })
}
