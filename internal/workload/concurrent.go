package workload

import (
	"bytes"
	"slices"
)

// Contenders returns those of a key's concurrent values between which an operator must choose, in their order. There is a
// conflict only if more than one remains. encoded returns a value's bytes, which are empty for a deletion.
//
// Equal values count once. The hold of a restore that has ended does not count at all: it is no operator's edit, but comes from a
// cell that has died with one step of the restore, which was then repeated elsewhere. Nor does an edit that has
// lost its race.
func Contenders[V any](values []V, encoded func(V) []byte) []V {
	if len(values) < 2 {
		return values
	}

	specs := make([]*Spec, len(values))
	for i, v := range values {
		if spec, err := Decode(encoded(v)); err == nil {
			specs[i] = spec
		}
	}

	var contenders []V
	for i, v := range values {
		isEqual := func(other V) bool { return bytes.Equal(encoded(other), encoded(v)) }
		if !slices.ContainsFunc(contenders, isEqual) && !isEndedHold(specs[i], specs) {
			contenders = append(contenders, v)
		}
	}

	return withoutLostEdits(contenders, encoded)
}

// withoutLostEdits removes the edits that yield to a sibling. Of values that differ only in their edits, one remains.
func withoutLostEdits[V any](values []V, encoded func(V) []byte) (kept []V) {
	specs := make([]*Spec, len(values))
	yields := make([]bool, len(values))
	for i, v := range values {
		specs[i], _ = Decode(encoded(v)) // nil for a deletion
		yields[i] = specs[i] != nil && specs[i].Yields()
	}

	beats := func(winner, loser int) bool {
		if yields[winner] != yields[loser] {
			return yields[loser]
		}
		if !DiffersOnlyInEdit(specs[winner], specs[loser]) {
			return false
		}

		// A deploy or a rollback beats an edit. Between two edits, all cells only have to agree.
		if isEdit := specs[loser].hasEditRecord(); isEdit != specs[winner].hasEditRecord() {
			return isEdit
		}
		return bytes.Compare(encoded(values[winner]), encoded(values[loser])) > 0
	}

	for i, v := range values {
		hasLost := false
		for other := range values {
			hasLost = hasLost || beats(other, i)
		}
		if !hasLost {
			kept = append(kept, v)
		}
	}
	return kept
}

// isEndedHold reports whether a spec is held by a restore that one of its siblings has outlived. Any spec may be nil.
func isEndedHold(spec *Spec, siblings []*Spec) bool {
	if spec == nil || !spec.IsBeingRestored() {
		return false
	}

	return slices.ContainsFunc(siblings, func(other *Spec) bool {
		return other != nil && !other.IsBeingRestored() && other.RestoreID >= spec.RestoreID
	})
}
