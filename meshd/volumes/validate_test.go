package volumes

import (
	"iter"
	"maps"
	"strings"
	"testing"

	"colloid.net/internal/workload"
)

type storedWorkloads struct {
	declared
	specs map[string]*workload.Spec
}

// declared supplies the methods that a test does not call.
type declared = Workloads

func (s storedWorkloads) Workloads() iter.Seq2[string, *workload.Spec] { return maps.All(s.specs) }

func TestOlderCLICannotUnmountAnImageVolume(t *testing.T) {
	fromFile := &workload.Spec{Runtime: workload.RuntimeOCI, Image: "a", Replicas: 1, Stateful: true,
		Volumes: []workload.Volume{{Name: "files", MountPath: "/files"}}}
	value, err := workload.Encode(fromFile)
	if err != nil {
		t.Fatal(err)
	}

	stored := *fromFile
	stored.HasImplicitVolumes = true
	specs := map[string]*workload.Spec{"stateful.db": &stored}
	c := &Controller{workloads: storedWorkloads{specs: specs}, specs: specs}
	if err := c.validate("stateful.db", value); err == nil || !strings.Contains(err.Error(), "Upgrade the CLI") {
		t.Errorf("the host answers %v", err)
	}
}
