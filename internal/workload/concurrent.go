package workload

import (
	"bytes"
	"slices"
)

// Contenders returns those of a key's concurrent values between which an operator must choose, in their order. There is a
// conflict only if more than one remains. encoded returns a value's bytes, which are empty for a deletion.
//
// Equal values count once. The hold of a restore that has ended does not count at all: it is no operator's edit, but comes from a
// cell that has died with one step of the restore, which was then repeated elsewhere.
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

	return contenders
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
