package workloads

import (
	"strings"
	"testing"

	"colloid.net/internal/workload"
)

func TestForceIsAdvisedOnlyIfItHelps(t *testing.T) {
	old := &workload.Spec{Group: "shop-data", Volumes: []workload.Volume{{Name: "data", MountPath: "/data"}}}
	for group, helps := range map[string]bool{"shop-data": true, "shop-other": false} {
		renamed := &workload.Spec{Group: group, Volumes: []workload.Volume{{Name: "other", MountPath: "/data"}}}
		err := checkMounts(old, renamed, nil)
		if err == nil || strings.Contains(err.Error(), "--force") != helps {
			t.Errorf("in group %s: %v", group, err)
		}
	}
}
