package doctor

import (
	"testing"
	"testing/fstest"
)

func TestSyncVolumesAreCheckedOnlyWhereAllowed(t *testing.T) {
	files := fstest.MapFS{"dev/fuse": {}, "etc/mountd.policy": {}}
	for policy, want := range map[string]int{"#sync_volumes true": 0, "sync_volumes true": 2} {
		files["etc/mountd.policy"].Data = []byte(policy)
		var failures []string
		Host{Files: files, MountPolicy: "/etc/mountd.policy"}.syncVolumes(func(_, text, _ string) { failures = append(failures, text) })
		if len(failures) != want {
			t.Errorf("with %q: got %q, want %d failures", policy, failures, want)
		}
	}
}

func TestASharedMemoryLimitNeedsAnIOFlusher(t *testing.T) {
	const all, most, unlimited = "000001ffffffffff", "000001fffeffffff", "9223372036854771712"
	for _, test := range []struct {
		capabilities, limit string
		warns               bool
	}{{most, "1073741824", true}, {all, "1073741824", false}, {most, unlimited, false}, {most, "", false}} {
		files := fstest.MapFS{
			"mountd.policy":    {Data: []byte("sync_volumes true")},
			"proc/self/status": {Data: []byte("CapEff:\t0\nCapBnd:\t" + test.capabilities + "\n")},
			"sys/fs/cgroup/memory/memory.limit_in_bytes": {Data: []byte(test.limit + "\n")},
		}

		warns := false
		Host{Files: files, MountPolicy: "/mountd.policy"}.syncVolumes(func(level, _, _ string) { warns = warns || level == Warn })
		if warns != test.warns {
			t.Errorf("%+v: got a warning: %v", test, warns)
		}
	}
}

func TestADirtyLimitNeedsARecentKernel(t *testing.T) {
	for _, test := range []struct {
		limit, setting string
		warns          bool
	}{{"16mb", "max_ratio", true}, {"16mb", "strict_limit", false}, {"0", "max_ratio", false}} {
		files := fstest.MapFS{
			"mountd.policy":                     {Data: []byte("sync_volumes true\ndirty_limit " + test.limit)},
			"sys/class/bdi/8:0/" + test.setting: {},
		}

		warns := false
		Host{Files: files, MountPolicy: "/mountd.policy"}.syncVolumes(func(level, _, _ string) { warns = warns || level == Warn })
		if warns != test.warns {
			t.Errorf("%+v: got a warning: %v", test, warns)
		}
	}
}
