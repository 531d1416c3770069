package trust

import (
	"maps"
	"slices"
	"strings"
)

// Removing a key takes a new epoch, for which every workload is signed again. That needs time and room in the store,
// and the key's holder controls both. The root therefore first disables the key with one statement.
//
// A disabled key is no longer an operator: cells take no command from it. The statements that it has signed stay valid
// until the new epoch, so that a host which sees them for the first time still runs them.

// Disabling returns the unsigned statement that disables a key in all epochs before the one that removes it.
func Disabling(cluster ID, key Key, removedIn uint64) *Statement {
	return &Statement{Subject: PrefixDisabled + key.String(), Cluster: cluster, Epoch: removedIn, Revision: 1}
}

// Disables reports whether s comes from Disabling.
func (s *Statement) Disables() bool { return strings.HasPrefix(s.Subject, PrefixDisabled) }

// IsDisabled reports whether the removal of a key has begun, and the roster without it has yet to arrive.
func (l *Store) IsDisabled(key Key) bool { return len(l.Heads[PrefixDisabled+key.String()]) > 0 }

// Disabled returns the roster's entries whose keys are disabled, sorted by name.
func (l *Store) Disabled() []Operator {
	return slices.DeleteFunc(l.entries(), func(o Operator) bool { return !l.IsDisabled(o.Key) })
}

// LastEpoch returns the highest epoch that the root is known to have begun or announced.
func (l *Store) LastEpoch() uint64 {
	last := l.Epoch
	for subject, heads := range l.Heads {
		if strings.HasPrefix(subject, PrefixDisabled) && len(heads) > 0 {
			last = max(last, heads[0].Epoch)
		}
	}
	return last
}

// isSpent reports whether a disabling adds nothing, because its epoch has begun or a later one is announced.
func (l *Store) isSpent(s *Statement) bool {
	outlasts := func(head *Statement) bool { return head.Epoch >= s.Epoch }
	return s.Epoch <= l.Epoch || slices.ContainsFunc(l.Heads[s.Subject], outlasts)
}

// dropDisablings forgets those that the current roster has made needless, and those of an earlier root.
func (l *Store) dropDisablings() {
	maps.DeleteFunc(l.Heads, func(subject string, heads []*Statement) bool {
		if !strings.HasPrefix(subject, PrefixDisabled) {
			return false
		}
		return len(heads) == 0 || heads[0].Epoch <= l.Epoch || heads[0].Signer != l.Root
	})
}
