package volumes

import "testing"

func TestAProjectsVolumesShareTheirInterval(t *testing.T) {
	tests := map[string]struct {
		project   string
		set, want uint32
	}{
		"db": {"shop", 60, 60}, "uploads": {"shop", 0, 60}, "cache": {"shop", 3600, 3600},
		"logs": {"blog", 3600, 3600}, "posts": {"blog", 0, 300},
		"pages": {"wiki", 0, 60},
	}

	demands := map[string]*Demand{}
	for name, test := range tests {
		demands[name] = &Demand{Keys: []string{name}, EverySeconds: test.set}
	}

	snapshotVolume := &Demand{Keys: []string{"pages"}, EverySeconds: 60, Limits: map[string]uint64{"media": 0}}
	shareIntervals(demands, map[string]*Demand{"media": snapshotVolume}, func(key string) string { return tests[key].project })
	for name, test := range tests {
		if got := demands[name].EverySeconds; got != test.want {
			t.Errorf("%s is snapshotted every %d s, want %d", name, got, test.want)
		}
	}
}
