package cli_test

import (
	"slices"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/test/clitest"
)

// duringRemoval runs `trust rm ci`, and calls concurrent once the command has read the state. It returns the trust store that the
// signed statements lead to.
func duringRemoval(t *testing.T, concurrent func(*trust.Store)) *trust.Store {
	l := newLaptop(t)
	c := l.cluster()

	var hasRun bool
	c.Liar = "host1"
	c.Lie = func(kind string, _ int, _ any) error {
		if kind == "write" && !hasRun {
			hasRun = true
			concurrent(c.Store)
		}
		return nil
	}

	if r := l.run(c, "trust rm ci --root-key root.key"); r.Exit != exit.OK {
		t.Fatalf("%+v", r)
	}
	return settled(c)
}

// settled adds the statements that preceded their roster, as a cell does.
func settled(c *clitest.Cluster) *trust.Store {
	for _, s := range slices.SortedFunc(slices.Values(c.Signed), trust.Compare) {
		_, _ = c.Store.Add(s)
	}
	return c.Store
}

func TestRemovingAKeyKeepsAConcurrentDeploy(t *testing.T) {
	after := duringRemoval(t, func(l *trust.Store) {
		if _, err := l.Add(trusttest.Sign(l, "admin", "spread.idle", nil)); err != nil {
			t.Error(err)
		}
	})

	if heads := after.Heads["spread.idle"]; len(heads) != 1 || len(heads[0].Value) > 0 || heads[0].Epoch != after.Epoch {
		t.Errorf("the deletion is undone: %+v", heads)
	}
}

func TestRemovingAKeyKeepsAConcurrentOperator(t *testing.T) {
	after := duringRemoval(t, func(l *trust.Store) {
		for _, s := range trusttest.Roster("root", l.Cluster, l.Epoch, "late") {
			if s.Subject == trust.PrefixOperator+"late" {
				_, _ = l.Add(s)
			}
		}
	})

	_, hasLate := after.Operator(trusttest.Key("late"))
	_, hasRemoved := after.Entry(trusttest.Key("ci"))
	if !hasLate || hasRemoved {
		t.Errorf("the roster is %+v", after.Operators())
	}
}

func TestAnOutdatedRosterFileUndoesNothing(t *testing.T) {
	l := newLaptop(t)
	r := l.run(l.cluster(), "trust export roster.json; trust rm ci --root-key root.key --roster roster.json; "+
		"trust add bob "+trusttest.Key("bob").String()+" --role admin --root-key root.key; trust import roster.json")
	r.ExpectError(t, exit.Failed, "has changed since this file was exported")
}
