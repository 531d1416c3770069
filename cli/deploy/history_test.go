package deploy

import (
	"testing"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

func TestRollbackOfARenameSkipsNoRelease(t *testing.T) {
	spec := &workload.Spec{Runtime: workload.RuntimeProcess, Image: "/bin/true"}
	encoded, err := workload.Encode(spec)
	if err != nil {
		t.Fatal(err)
	}
	spec, _ = workload.Decode(encoded)

	release := func(number uint32, key string) api.Release {
		revisions := []api.Revision{{Key: "spread.db", Spec: encoded}, {Key: key, Spec: encoded}}
		return api.Release{Number: number, Outcome: api.ReleaseGood, Revisions: revisions}
	}

	h := &History{
		Status:   new(api.Status),
		Stored:   map[string]*workload.Spec{"spread.db": spec, "spread.front": spec},
		Releases: []api.Release{release(2, "spread.front"), release(1, "spread.web")},
	}
	h.Current = &h.Releases[0]

	if target, err := h.LastGood(); err != nil || target.Number != 1 {
		t.Errorf("the target is %+v: %v", target, err)
	}
}
