package holder

import (
	"encoding/json"
	"slices"
	"testing"
)

func TestTheScatteredChangesOfTheLargestVolumeFitAResult(t *testing.T) {
	const sample, largest = 1 << 30, 2 << 40

	changes := Changes{}
	var want []Range
	for offset := int64(largest - sample); offset < largest; offset += 4 * changeSize {
		want = append(want, Range{offset + changeSize, 2 * changeSize})
		changes.Add(want[len(want)-1])
	}

	text, _ := json.Marshal(Result{Changes: changes})
	if size := len(text) * (largest / sample); size > resultMax {
		t.Errorf("the result would have %d MiB", size>>20)
	}

	var result Result
	if err := json.Unmarshal(text, &result); err != nil || !slices.Equal(slices.Collect(result.Changes.Ranges()), want) {
		t.Errorf("the ranges have changed on the way: %v", err)
	}
}
