package controller

import (
	"bytes"

	"colloid.net/internal/workload"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
)

// Prevailing is like r.Live, but ignores the values of a workload that are not among its workload.Contenders.
func Prevailing(r crdt.Register) (value []byte, ok bool) {
	if !r.Conflicted() || !schema.IsWorkload(r.Name()) {
		return r.Live()
	}

	contenders := workload.Contenders(r.Values(), bytes.Clone)
	return contenders[0], len(contenders) == 1 && len(contenders[0]) > 0
}

// IsDeleted is like r.Absent, but also true for a workload whose deletion has won a race against an edit.
func IsDeleted(r crdt.Register) bool {
	if !r.Conflicted() || !schema.IsWorkload(r.Name()) {
		return r.Absent()
	}

	contenders := workload.Contenders(r.Values(), bytes.Clone)
	return len(contenders) == 1 && len(contenders[0]) == 0
}
