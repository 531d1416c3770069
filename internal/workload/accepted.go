package workload

import (
	"slices"

	"colloid.net/internal/workload/syntax"
)

// Accept adds names to Accepted.
func (s *Spec) Accept(names ...string) {
	s.Accepted = slices.Compact(slices.Sorted(slices.Values(slices.Concat(s.Accepted, names))))
}

func readAccepted(r *blockReader, s *syntax.Statement) {
	for _, word := range s.Arguments {
		r.spec.Accept(word.Text)
	}
}

// checkAccepted allows any name, because a newer CLI may have more of them.
func (s *Spec) checkAccepted(l *problems) {
	for i, name := range s.Accepted {
		l.need(ValidName(name), "accepted", "invalid name %.80q, expected a name that --accept takes", name)
		l.need(i == 0 || s.Accepted[i-1] < name, "accepted", "the names are not sorted, or %.80q is given twice", name)
	}
}
