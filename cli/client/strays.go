package client

import (
	"colloid.net/internal/workload"
)

// A host that is cut off accepts an operator's key until it learns of its removal. A workload that the key creates there is a
// stray: the other hosts refuse it, and that host keeps it because it cannot tell when it was signed.

// FindStrays returns the keys of the workloads with a name or a key that some host shows, although no host has a valid
// signature for them. One host's word is enough, because the name is the operator's and no signed workload has that key.
func FindStrays(s *Session, name string) (keys []string, err error) {
	isChecked, err := s.checksCell()
	if err != nil || !isChecked {
		return nil, err
	}

	v, err := s.VerifyAll()
	if err != nil || v.Controlled() { // its leader signs all workloads
		return nil, err
	}

	name = s.Qualify(name)
	for _, kind := range WorkloadKinds {
		key := workload.Key(kind, NameOf(name))
		if (name == key || name == NameOf(key)) && v.IsStray(key) {
			keys = append(keys, key)
		}
	}
	return keys, nil
}

// DeleteStray signs the deletion of a key from [FindStrays]. The stray's host accepts it from any other.
func DeleteStray(s *Session, key string) error {
	g, err := NewSigner(s, key)
	if err != nil {
		return err
	}
	if len(g.Heads[key]) > 0 {
		return s.changedError(key)
	}
	return g.Store(g.Draft(key, nil))
}
