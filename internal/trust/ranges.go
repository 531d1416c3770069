package trust

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/workload"
)

// A signed deletion cannot simply be dropped, because any member could then replay the deleted spec. Operators therefore
// replace runs of old deletions with range tombstones, whose number depends on the live workloads between them.
//
// The signer knows only what one cell has reported. So a range tombstone refuses statements, but never removes a spec
// that a host has accepted: a cell that hides a workload from the signer cannot have it stopped.

// SettleTime is how long a statement is given to reach all cells while they are connected.
const SettleTime = 5 * time.Minute

// Range is a range tombstone. It retires all revisions up to Floor of the workload keys from First to Last, inclusive.
type Range struct {
	First, Last string
	Floor       uint64
}

// Fill makes s the statement of the range.
func (r Range) Fill(s *Statement) {
	s.Subject, s.Value = SubjectDeleted, []byte(r.First+" "+r.Last)
	s.Floor, s.Revision, s.Seen = r.Floor, r.Floor+1, nil
}

// extent returns the range of a range tombstone. For a workload, it returns the smallest range that retires s.
func (s *Statement) extent() Range {
	if s.Subject != SubjectDeleted {
		return Range{s.Subject, s.Subject, s.Revision}
	}

	first, last, _ := strings.Cut(string(s.Value), " ") // a malformed range holds no key
	return Range{first, last, s.Floor}
}

func (r Range) holds(key string) bool { return r.First <= key && key <= r.Last }

func (r Range) union(other Range) Range {
	return Range{min(r.First, other.First), max(r.Last, other.Last), max(r.Floor, other.Floor)}
}

// retires reports whether the range, signed in an epoch, retires a workload's statement or makes another range needless.
func (r Range) retires(epoch uint64, s *Statement) bool {
	isRange := s.Subject == SubjectDeleted
	switch {
	case s.Epoch > epoch:
		return false
	case isRange && s.Epoch < epoch:
		return true // the new roster refuses all that it has retired
	case isRange:
		return s.extent() != r && r.union(s.extent()) == r
	}

	isOld := s.Epoch < epoch || s.Revision <= r.Floor
	return isOld && r.holds(s.Subject) && s.IsWorkload()
}

// OwnsRange reports whether s is a range tombstone that the operator may sign.
func (o Operator) OwnsRange(s *Statement) bool {
	return s.Subject == SubjectDeleted && o.mayRetire(s.extent())
}

// mayRetire reports whether the operator could delete every workload in a range.
func (o Operator) mayRetire(r Range) bool {
	if o.Role != RoleDeploy {
		return o.Role == RoleAdmin
	}

	kind, _, isWorkload := workload.SplitKey(r.First)
	return isWorkload && slices.ContainsFunc(o.Prefixes, func(prefix string) bool {
		own := workload.Key(kind, prefix)
		return strings.HasPrefix(r.First, own) && strings.HasPrefix(r.Last, own)
	})
}

// Retired reports whether a range tombstone covers s, so that the replicated store need not keep it.
func (l *Store) Retired(s *Statement) bool {
	return slices.ContainsFunc(l.Heads[SubjectDeleted], func(head *Statement) bool {
		return head.extent().retires(head.Epoch, s)
	})
}

// Floor returns the revision that a new statement about a workload must exceed.
func (l *Store) Floor(key string) (floor uint64) {
	for _, head := range l.Heads[SubjectDeleted] {
		r := head.extent()
		if head.Epoch == l.Epoch && r.holds(key) {
			floor = max(floor, r.Floor)
		}
	}
	return floor
}

// isDeleted reports whether the heads of a subject are all deletions of a workload.
func isDeleted(heads []*Statement) bool {
	hasSpec := slices.ContainsFunc(heads, func(s *Statement) bool { return len(s.Value) > 0 })
	return len(heads) > 0 && !hasSpec && heads[0].IsWorkload()
}

// dropRetired forgets the deleted workloads that a new range tombstone covers.
func (l *Store) dropRetired(tombstone *Statement) {
	r := tombstone.extent()
	maps.DeleteFunc(l.Heads, func(_ string, heads []*Statement) bool {
		return isDeleted(heads) && r.retires(tombstone.Epoch, heads[len(heads)-1])
	})
	maps.DeleteFunc(l.Claims, func(key string, _ []Claim) bool { return l.Heads[key] == nil })
}

// Compact returns the new range tombstones with which an operator can replace the deletions before a revision. None of
// them retires a statement of a workload that exists.
func (l *Store) Compact(o Operator, before uint64) []Range {
	var existing, parts []Range
	for _, s := range l.Heads[SubjectDeleted] {
		if s.Epoch == l.Epoch {
			existing = append(existing, s.extent())
		}
	}

	var live []*Statement
	for _, heads := range l.Heads {
		newest := heads[len(heads)-1]
		switch {
		case !newest.IsWorkload():
		case !isDeleted(heads):
			live = append(live, heads...)
		case newest.Revision < before:
			parts = append(parts, newest.extent())
		}
	}

	isAllowed := func(r Range) bool {
		return o.mayRetire(r) && !slices.ContainsFunc(live, func(s *Statement) bool { return r.retires(l.Epoch, s) })
	}
	joined := join(append(parts, existing...), isAllowed)
	return slices.DeleteFunc(joined, func(r Range) bool { return slices.Contains(existing, r) || !isAllowed(r) })
}

// join unites neighbouring ranges as far as the result is allowed.
func join(parts []Range, isAllowed func(Range) bool) (joined []Range) {
	slices.SortFunc(parts, func(a, b Range) int {
		return cmp.Or(cmp.Compare(a.First, b.First), cmp.Compare(b.Last, a.Last), cmp.Compare(a.Floor, b.Floor))
	})

	for _, part := range parts {
		last := len(joined) - 1
		if last >= 0 && isAllowed(joined[last].union(part)) {
			joined[last] = joined[last].union(part)
		} else {
			joined = append(joined, part)
		}
	}
	return joined
}
