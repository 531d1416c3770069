package testenv

import (
	"slices"
	"testing"
)

func TestSampleDependsOnlyOnItsVariable(t *testing.T) {
	for sample, want := range map[string][]int{"": {0, 1, 2, 3, 4, 5}, "1": {1, 4}, "2": {2, 5}, "3": {0, 3}} {
		t.Setenv("COLLOID_SAMPLE", sample)

		got := slices.DeleteFunc([]int{0, 1, 2, 3, 4, 5}, func(i int) bool { return !InSample(i, 3) })
		if !slices.Equal(got, want) {
			t.Errorf("sample %q has the cases %v, want %v", sample, got, want)
		}
	}
}
