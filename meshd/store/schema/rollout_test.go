package schema

import (
	"bytes"
	"reflect"
	"strings"
	"testing"

	"colloid.net/meshd/mesh/wire"
)

// Non-canonical forms of these keys are operator keys.
// Covers: F61.
func TestRolloutKeyCategories(t *testing.T) {
	long := strings.Repeat("a", WorkloadNameMax)
	for name, want := range map[string]Category{
		RolloutKey("web", RolloutFailed):    Derived,
		RolloutKey("web", RolloutGood):      Derived,
		RolloutKey(long, RolloutRevisions):  Derived,
		RolloutKey(long, RevisionField(1)):  Derived,
		RolloutKey(long, RolloutMarks):      Derived,
		"rollout.web.past-1":                Operator,
		"rollout.web.past-000000000000000A": Operator,
		"rollout.Web.good":                  Operator,
		"rollout.web.other":                 Operator,
		"rollout.web":                       Operator,
		DrainKey(7):                         Operator,
		"cell.0000000000000007.drain.x":     Operator,
		"rollout..good":                     Operator,
	} {
		if got := CategoryOf([]byte(name)); got != want {
			t.Errorf("%s: %d, want %d", name, got, want)
		}
		if len(name) > wire.NameMax {
			t.Errorf("%s has %d bytes", name, len(name))
		}
	}

	if id, ok := SplitDrain(DrainKey(7)); !ok || id != 7 {
		t.Error("drain key")
	}
}

func TestRolloutFailureAndRevisionsRoundTrip(t *testing.T) {
	v := RolloutFailure{Dots: 1, Digest: 2, Cell: 3, Reason: "restarted 3 times"}
	if got, err := ParseRolloutFailure(AppendRolloutFailure(nil, v)); err != nil || got != v {
		t.Errorf("%+v, %v", got, err)
	}

	past := []uint64{1, 1 << 63, 3}
	if got, err := ParseRevisions(AppendRevisions(nil, past)); err != nil || !reflect.DeepEqual(got, past) {
		t.Errorf("%v, %v", got, err)
	}
	if got, err := ParseRevisions(AppendRevisions(nil, make([]uint64, 20))); err != nil || len(got) != RevisionsMax {
		t.Errorf("%d, %v", len(got), err)
	}

	marks := []Mark{{1, OutcomeGood}, {1 << 63, OutcomeFailed}}
	if got, err := ParseMarks(AppendMarks(nil, marks)); err != nil || !reflect.DeepEqual(got, marks) {
		t.Errorf("%v, %v", got, err)
	}
	if got, err := ParseMarks(AppendMarks(nil, make([]Mark, 20))); err != nil || len(got) != RevisionsMax {
		t.Errorf("%d, %v", len(got), err)
	}

	for _, raw := range [][]byte{nil, {2}, {1, 0}, bytes.Repeat([]byte{1}, 1+9*(RevisionsMax+1))} {
		if _, err := ParseMarks(raw); err == nil {
			t.Errorf("%x accepted as marks", raw)
		}
	}

	for _, raw := range [][]byte{nil, {2}, {1, 0}, bytes.Repeat([]byte{1}, 1+8*(RevisionsMax+1))} {
		if _, err := ParseRevisions(raw); err == nil {
			t.Errorf("%x accepted", raw)
		}
	}
}

func FuzzParseRolloutFailure(f *testing.F) {
	f.Add(AppendRolloutFailure(nil, RolloutFailure{Dots: 1, Digest: 2, Cell: 3, Reason: "x"}))
	f.Add([]byte{1})
	f.Fuzz(func(t *testing.T, raw []byte) {
		if v, err := ParseRolloutFailure(raw); err == nil {
			if again, err := ParseRolloutFailure(AppendRolloutFailure(nil, v)); err != nil || again != v {
				t.Fatalf("%+v became %+v, %v", v, again, err)
			}
		}

		_, _ = ParseRevisions(raw)
		if marks, err := ParseMarks(raw); err == nil && !bytes.Equal(AppendMarks(nil, marks), raw) {
			t.Fatalf("%x became %v", raw, marks)
		}
	})
}
