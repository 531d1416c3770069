package blobs

import (
	"cmp"
	"fmt"
	"slices"
)

// Deploys and edits have separate quotas, because no operator watches an edit, and one project's edits must keep no other project down.

const (
	// Quota bounds the referenced bodies of a cluster's deploys, in bytes, and likewise all bodies of its edits. The names of a deploy key
	// get half of each. Only apply checks it, so that merged clusters converge.
	Quota = 128 << 20

	// smallEditMax is the size in bytes up to which an edit, such as a renewed certificate, may use the last quarter of a quota.
	smallEditMax = 1 << 20
	// editsKept is how many of a workload's newest edits have a grace period. A deploy that is on its way may still name the last but one
	// as the spec to roll back to.
	editsKept = 2
	// countedSizeMin bounds the number of a deploy key's bodies, and with it the keys of releases.
	countedSizeMin = 16 << 10
)

// Errors of Put and PutEdit.
var (
	ErrQuota = fmt.Errorf("secrets and files, including earlier revisions, exceed the cluster's quota of %d MiB\n"+
		"  Move large files into images or delete unused workloads.", Quota>>20)
	ErrDeployQuota = fmt.Errorf("the secrets, files and releases under the prefixes of a deploy key exceed its quota of %d MiB\n"+
		"  Move large files into images or delete unused workloads.", Quota/2>>20)
	ErrEditQuota = fmt.Errorf("the edited files of the services exceed their quota of %d MiB, or %d MiB for the projects of a deploy key\n"+
		"  Deploy the edited projects with `colloid up -d`.", Quota>>20, Quota/2>>20)
)

func (s *Store) isEdit(id ID) bool { return s.edits[id] != 0 }

// fits reports whether the body of a deploy fits the quota. The referenced bodies may take Quota. Together with the unreferenced
// ones, which stay for a grace period, they may take twice as much.
func (s *Store) fits(size int) bool {
	referenced, live, all := s.referenced(), size, size
	for id, e := range s.entries {
		if s.isEdit(id) {
			continue
		}

		all += max(len(e.sealed), 1024) // the minimum bounds the number of bodies too
		if referenced[id] {
			live += len(e.sealed)
		}
	}
	return live <= Quota && all <= 2*Quota
}

// sizeOf returns the bytes that count for some bodies.
func (s *Store) sizeOf(counts func(ID) bool) (size int) {
	for id, e := range s.entries {
		if counts(id) {
			size += max(len(e.sealed), countedSizeMin)
		}
	}
	return size
}

// CheckDeployQuota returns ErrDeployQuota if a new body would give the deploys under the names of a deploy key more than half of Quota.
func (s *Store) CheckDeployQuota(id ID, size int) error {
	owns := s.host.Authority().QuotaOf(id.Workload)
	if owns == nil || s.Has(id) {
		return nil
	}

	if size+s.sizeOf(func(other ID) bool { return owns(other.Workload) && !s.isEdit(other) }) > Quota/2 {
		return ErrDeployQuota
	}
	return nil
}

// CheckEditQuota returns an error unless the body of an edit fits. It first deletes the bodies that this edit makes obsolete.
func (s *Store) CheckEditQuota(id ID, size int) error {
	if s.Has(id) {
		return nil
	}
	s.removeOldEdits(id.Workload, editsKept-1)

	exceeds := func(quota int, counts func(ID) bool) bool {
		if size > smallEditMax {
			quota -= quota / 4
		}
		return size+s.sizeOf(counts) > quota
	}
	if exceeds(Quota, s.isEdit) {
		return ErrEditQuota
	}

	owns := s.host.Authority().QuotaOf(id.Workload)
	if owns != nil && exceeds(Quota/2, func(other ID) bool { return s.isEdit(other) && owns(other.Workload) }) {
		return ErrEditQuota
	}

	// A deploy can adopt an edit's body, so a key that has used up its quota must not get more bodies in this way.
	return s.CheckDeployQuota(id, 0)
}

// noteEdit makes a body count as an edit's, and as the newest one unless it already counts.
func (s *Store) noteEdit(id ID) {
	if !s.isEdit(id) {
		s.lastEdit++
		s.edits[id] = s.lastEdit
	}
}

// removeOldEdits deletes the unreferenced bodies of a workload's edits, apart from the newest. A source that keeps changing would
// otherwise leave one for the whole grace period each time.
func (s *Store) removeOldEdits(name string, kept int) {
	var ids []ID
	for id := range s.edits {
		if id.Workload == name && s.entries[id] != nil {
			ids = append(ids, id)
		}
	}
	if len(ids) <= kept || !s.host.Self().Authoritative {
		return
	}

	slices.SortFunc(ids, func(a, b ID) int { return cmp.Compare(s.edits[b], s.edits[a]) })
	referenced := s.referenced()
	for _, id := range ids[kept:] {
		if !referenced[id] {
			s.remove(id)
		}
	}
}
