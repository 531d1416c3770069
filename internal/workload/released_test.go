package workload

import "testing"

func TestReleasesReadOnlyTheirOwnRecords(t *testing.T) {
	plain := appendSpec(nil, &Spec{Image: "a", Project: "shop", Volumes: []Volume{{Name: "a", MountPath: "/a", AwaitData: 1}}})
	file := appendSpec(nil, &Spec{Image: "a", Volumes: []Volume{{Name: "a", MountPath: "/a", IsFile: true}}})
	later := append(appendSpec(nil, &Spec{Image: "a"}), 0xbc, 0)

	for first, encoded := range map[int][]byte{1: plain, 2: file, 3: later} {
		for format := 1; format <= 3; format++ {
			if got := ReadableBy(format, encoded); got != (format >= first) {
				t.Errorf("format %d can read a spec of format %d: %t", format, first, got)
			}
		}
	}
}
