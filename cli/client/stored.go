package client

import (
	"bytes"
	"fmt"
	"slices"
	"sync/atomic"

	"colloid.net/cli/exit"
	"colloid.net/cli/verify"
	"colloid.net/internal/dotdigest"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

type entries = api.Entries

// Stored holds the values of a key, in a state that a command may act on. In a remote cluster that requires signatures, a
// workload's values come from verified statements, and those of any other key from two hosts.
type Stored struct {
	entries
	// IsUnsigned is set if the hosts show a workload without a valid signature.
	IsUnsigned bool `json:"unsigned,omitempty"`

	isChecked bool // it comes from this package
	isConcise bool // see Reveal

	decoded atomic.Pointer[[]*workload.Spec] // see SharedSpecs
}

// SharedSpecs is like [SpecsIn], but decodes the values only once. The caller must not change the result.
func (st *Stored) SharedSpecs() []*workload.Spec {
	if specs := st.decoded.Load(); specs != nil {
		return *specs
	}

	specs := SpecsIn(st)
	st.decoded.Store(&specs)
	return specs
}

// CheckSigned returns an error if the hosts show a workload without a valid signature. Nothing in it may be signed again.
func (st *Stored) CheckSigned() error {
	if !st.IsUnsigned {
		return nil
	}
	return exit.Errorf(exit.Failed, "%s: the hosts show no valid signature for its current version\n  Apply it from its file.",
		NameOf(st.Key))
}

// storedIn returns the register that a cell makes of a workload's statements.
func storedIn(v *verify.Verified, key string) *Stored {
	st := &Stored{Key: key, isChecked: true, isConcise: true}
	heads := v.Heads[key]
	if len(heads) == 0 {
		heads = v.UnsignedHeads(key)
		st.IsUnsigned = len(heads) > 0
	}

	var dots dotdigest.Set
	for _, head := range heads {
		value := api.EntryValue{Actor: head.Cell.String(), Sequence: uint64(head.Stamp), Value: head.Value, Deleted: len(head.Value) == 0}
		if slices.ContainsFunc(st.Entries, func(other api.EntryValue) bool { return isSameWrite(value, other) }) {
			continue // it was signed twice
		}

		st.Entries = append(st.Entries, value)
		dots.Add(uint64(head.Cell), uint64(head.Stamp))
		st.Digest = fmt.Sprintf("%016x", dots.Digest())
	}

	// The digest covers all values, so that the next write also replaces those that do not count.
	st.Entries = workload.Contenders(st.Entries, func(v api.EntryValue) []byte { return v.Value })
	return st
}

func isSameWrite(a, b api.EntryValue) bool {
	return a.Actor == b.Actor && a.Sequence == b.Sequence && bytes.Equal(a.Value, b.Value)
}

func isWorkload(key string) bool {
	_, _, isWorkload := workload.SplitKey(key)
	return isWorkload
}

// Get reads a key. For a missing key it returns no values and no error. A workload's values may lack the fields that
// [Session.Reveal] adds.
func (s *Session) Get(key string) (*Stored, error) {
	all, err := s.getEach([]string{key})
	if err != nil {
		return nil, err
	}
	return all[0], nil
}

// getEach is like Get for several keys, of which either all or none are workloads.
func (s *Session) getEach(keys []string) (all []*Stored, err error) {
	isChecked, err := s.checksCell()
	if err != nil {
		return nil, err
	}
	if !isChecked || !isWorkload(keys[0]) {
		return s.agreeOnKeys(keys)
	}

	v, err := s.Verify(commonPrefix(keys))
	if err != nil {
		return nil, err
	}
	for _, key := range keys {
		all = append(all, storedIn(v, key))
	}
	return all, nil
}

// agreeOnKeys returns the hosts' word about some keys.
func (s *Session) agreeOnKeys(keys []string) ([]*Stored, error) {
	subject := keys[0]
	if len(keys) > 1 {
		subject = "the workloads"
	}

	ask := func(host *Session) ([]*Stored, error) { return host.getAll(keys) }
	return AgreeOn(s, subject, ask, func(all []*Stored) any {
		var values []any
		for _, st := range all {
			values = append(values, distinctValues(st))
		}
		return values
	})
}

// get returns the cell's word about a key.
func (s *Session) get(key string) (*Stored, error) {
	all, err := s.getAll([]string{key})
	if err != nil {
		return nil, err
	}
	return all[0], nil
}

func distinctValues(st *Stored) any {
	var values []string
	for _, v := range LiveValues(st) {
		values = append(values, string(v.Value))
	}
	return slices.Compact(values)
}

// Reveal adds to a workload's values the fields that no signature covers directly: the names of their secrets and files, and the
// settings that did not fit the register.
func (s *Session) Reveal(st *Stored) error {
	hasEnvironment := func(v api.EntryValue) bool {
		spec, err := workload.Decode(v.Value)
		return err == nil && spec.EnvironmentDigest != [32]byte{}
	}
	if !st.isConcise || !slices.ContainsFunc(st.Entries, hasEnvironment) {
		return nil
	}

	values, err := Agree(s, "the files of "+NameOf(st.Key), func(host *Session) ([]api.EntryValue, error) {
		reported, err := host.get(st.Key)
		if err != nil {
			return nil, err
		}

		values := slices.Clone(st.Entries)
		for i, v := range values {
			at := slices.IndexFunc(reported.Entries, func(other api.EntryValue) bool { return bytes.Equal(v.Value, other.Value) })
			if at < 0 {
				return nil, exit.Errorf(exit.Conflict, "%s was modified concurrently\n  Repeat the command.", NameOf(st.Key))
			}
			values[i].Sealed = reported.Entries[at].Sealed
			values[i].Launch = reported.Entries[at].Launch
		}
		return values, nil
	})
	if err != nil {
		return err
	}

	st.Entries = values
	st.isConcise = false
	st.decoded.Store(nil)
	return nil
}

// Workloads returns all workloads that are not deleted, sorted by key.
func (s *Session) Workloads() ([]*Stored, error) {
	r, err := s.ReadAll()
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(r.All(), func(st *Stored) bool { return len(LiveValues(st)) == 0 }), nil
}

// WorkloadKeys returns the keys of all workloads that are not deleted.
func (s *Session) WorkloadKeys() (keys []string, err error) {
	isChecked, err := s.checksCell()
	if err != nil {
		return nil, err
	}

	if isChecked {
		all, err := s.Workloads()
		for _, st := range all {
			keys = append(keys, st.Key)
		}
		return keys, err
	}

	for _, kind := range WorkloadKinds {
		ofKind, err := s.List(string(kind) + ".")
		if err != nil {
			return nil, err
		}
		keys = append(keys, ofKind...)
	}
	return keys, nil
}
