package trust

import (
	"testing"

	"colloid.net/internal/workload"
)

func TestRightToRehearseDeletesOnlyTheCopy(t *testing.T) {
	plain := Operator{Name: "link", Role: RoleDeploy, Prefixes: []string{"shop-", "blog-"}}
	o := plain
	o.Rehearses = []string{"shop"}
	if err := o.Check(); err != nil || !o.Extends(plain) || plain.Extends(o) {
		t.Errorf("the right is no mere addition: %v", err)
	}

	for volume, want := range map[string]bool{
		"shop-rehearsal-data-0": true, "shop-data-0": false, "shop-rehearsal-0": false, "blog-data-0": false, "blog-rehearsal-data-0": false,
	} {
		if got := o.OwnsCopy(volume); got != want {
			t.Errorf("%s: got %t", volume, got)
		}
	}

	spec := &workload.Spec{Project: "shop-rehearsal", IsRehearsal: true}
	if o.mayName(spec) != nil || plain.mayName(spec) == nil {
		t.Errorf("with the right, got %v, and without it %v", o.mayName(spec), plain.mayName(spec))
	}

	o.Rehearses = []string{"bank"}
	if o.Check() == nil {
		t.Error("a key may rehearse a foreign project")
	}
}
