package sim

import (
	"slices"
	"testing"
	"time"
)

func TestUnexaminedListsVacuousRules(t *testing.T) {
	t.Parallel()
	s := Scenario{Seed: 1, Cells: 4, Duration: 2 * time.Minute, Faults: conflict()}
	result := s.Run(nil)
	if result.Failure != nil {
		t.Fatal(result.Failure)
	}

	vacuous := Unexamined(result.Examined)
	for _, rule := range []string{"SAFE-2", "SAFE-3", "SAFE-4", "SEC", "EXEC-2", "CONV-2", "storage"} {
		if slices.Contains(vacuous, rule) {
			t.Errorf("%s was not exercised by a run with a conflict, four cells and a workload", rule)
		}
	}

	for _, rule := range []string{"SAFE-5", "AMPLIFICATION", "VERSION", "ENVIRONMENT"} {
		if !slices.Contains(vacuous, rule) {
			t.Errorf("%s ran %d checks in a run that cannot exercise it", rule, result.Examined[rule])
		}
	}
}
