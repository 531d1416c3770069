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
