package trust

import (
	"testing"

	"colloid.net/internal/workload"
)

func TestDeployKeyCopiesAndDeletesOnlyWithTheRight(t *testing.T) {
	plain := Operator{Name: "ci", Role: RoleDeploy, Prefixes: []string{"shop-", "pr-"}}
	copier := plain
	copier.Copies = []string{"shop"}

	holding := func(from string) *Statement {
		value, err := workload.Encode(&workload.Spec{Runtime: workload.RuntimeOCI, Image: "a", Replicas: 1,
			RestoreID: 1, Restore: workload.Restore{Phase: workload.RestoreReplacing, From: from}})
		if err != nil {
			t.Fatal(err)
		}
		return &Statement{Subject: "spread.pr-web", Value: value}
	}
	removing := func(volume string) *Statement {
		return &Statement{Subject: "volume." + volume + ".rm.00000000000000aa", Value: []byte("removed")}
	}

	for _, c := range []struct {
		operator  Operator
		statement *Statement
		isAllowed bool
	}{
		{plain, holding(""), true},
		{plain, holding("shop"), false},
		{copier, holding("shop"), true},
		{copier, holding("bank"), false},
		{plain, removing("pr-db-0"), false},
		{copier, removing("pr-db-0"), true},
		{copier, removing("shop-db-0"), false},
		{copier, removing("bank-db-0"), false},
		{copier, removing("pr-0"), false}, // of a workload named pr
	} {
		if err := c.operator.maySign(c.statement); (err == nil) != c.isAllowed {
			t.Errorf("%v signs %s: %v", c.operator.Copies, c.statement.Subject, err)
		}
	}
}
