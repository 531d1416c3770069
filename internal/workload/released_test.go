package workload

import "testing"

func TestReleasesReadOnlyTheirOwnRecords(t *testing.T) {
	plain := appendSpec(nil, &Spec{Image: "a", Project: "shop", Volumes: []Volume{{Name: "a", MountPath: "/a", AwaitData: 1}}})
	file := appendSpec(nil, &Spec{Image: "a", Volumes: []Volume{{Name: "a", MountPath: "/a", IsFile: true}}})
	limited := appendSpec(nil, &Spec{Image: "a", RestartLimit: 3, Edit: Edit{Base: 1}})
	later := append(appendSpec(nil, &Spec{Image: "a"}), 0xff, 0)

	for first, encoded := range map[int][]byte{1: plain, 2: file, 3: limited, 4: later} {
		for format := 1; format <= 4; format++ {
			if got := ReadableBy(format, encoded); got != (format >= first) {
				t.Errorf("format %d can read a spec of format %d: %t", format, first, got)
			}
		}
	}
}
