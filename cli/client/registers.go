package client

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"maps"
	"slices"
	"strings"

	"colloid.net/cli/exit"
	"colloid.net/cli/verify"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// Registers holds some workloads as they were at one moment, and the signatures that were in effect.
type Registers struct {
	session  *Session
	verified *verify.Verified // nil if the cluster requires no signatures
	stored   map[string]*Stored
	accepted map[string][]byte // by key, the values that have passed Validate
}

// Read is like [Session.Get] for several keys. A remote cluster that requires signatures answers that with one request.
func (s *Session) Read(keys ...string) (*Registers, error) {
	r, err := s.newRegisters(keys)
	if err != nil {
		return nil, err
	}
	return r, r.read(keys)
}

// ReadAll is like Read, and adds all other workloads.
func (s *Session) ReadAll(keys ...string) (*Registers, error) {
	r, err := s.newRegisters(nil)
	if err != nil {
		return nil, err
	}

	var others []string
	if r.needsSignatures() {
		others = slices.AppendSeq(r.verified.Unsigned(), maps.Keys(r.verified.Heads))
		others = slices.DeleteFunc(others, func(key string) bool { return !isWorkload(key) })
	} else {
		others, err = s.WorkloadKeys()
	}
	if err != nil {
		return nil, err
	}
	return r, r.read(append(others, keys...))
}

// newRegisters reads the signatures of some keys or, without keys, of all.
func (s *Session) newRegisters(keys []string) (*Registers, error) {
	v, err := s.Verify(commonPrefix(keys))
	if err != nil && !errors.Is(err, ErrNoTrust) {
		return nil, err
	}
	return &Registers{session: s, verified: v, stored: map[string]*Stored{}, accepted: map[string][]byte{}}, nil
}

func commonPrefix(keys []string) string {
	if len(keys) == 0 {
		return ""
	}

	prefix, last := slices.Min(keys), slices.Max(keys)
	for !strings.HasPrefix(last, prefix) {
		prefix = prefix[:len(prefix)-1]
	}
	return prefix
}

// needsSignatures reports whether the values must come from statements, and not from the cell's word.
func (r *Registers) needsSignatures() bool { return r.verified != nil && !r.session.believesCell() }

func (r *Registers) read(keys []string) error {
	var unread []string
	for _, key := range slices.Compact(slices.Sorted(slices.Values(keys))) {
		if r.needsSignatures() && isWorkload(key) {
			r.stored[key] = storedIn(r.verified, key)
		} else {
			unread = append(unread, key)
		}
	}
	if len(unread) == 0 {
		return nil
	}

	all, err := r.session.agreeOnKeys(unread)
	for _, st := range all {
		r.stored[st.Key] = st
	}
	return err
}

// Get returns the values of a key. One that was not read has none, and cannot be written.
func (r *Registers) Get(key string) *Stored {
	return cmp.Or(r.stored[key], &Stored{Key: key})
}

// All returns the keys that were read, in order. Some may be deleted or missing.
func (r *Registers) All() []*Stored {
	return slices.SortedFunc(maps.Values(r.stored), func(a, b *Stored) int { return cmp.Compare(a.Key, b.Key) })
}

// Specs returns the workloads by key, without the settings that workload.Split moves. Of conflicting values it returns any one.
func (r *Registers) Specs() map[string]*workload.Spec {
	specs := map[string]*workload.Spec{}
	for key, stored := range r.stored {
		for _, spec := range SpecsIn(stored) {
			specs[key] = spec
		}
	}
	return specs
}

// Operator returns the roster's entry for the operator's key. It is zero without a roster, a key or an entry.
func (r *Registers) Operator() (o trust.Operator) {
	if r.verified == nil {
		return o
	}

	// A comparison needs no key, and a write reports that it is missing.
	if key, err := OperatorKey(r.session.App); err == nil {
		o, _ = r.verified.Operator(trust.PublicKey(key))
	}
	return o
}

// Operators returns all entries of the roster, if there is one.
func (r *Registers) Operators() []trust.Operator {
	if r.verified == nil {
		return nil
	}
	return r.verified.Operators()
}

// Statement returns the encoded statement that has signed a present value of a key, or nil.
func (r *Registers) Statement(key string, value []byte) []byte {
	if r.verified == nil {
		return nil
	}

	for _, head := range r.verified.Heads[key] {
		if bytes.Equal(head.Value, value) {
			return head.Encode()
		}
	}
	return nil
}

// CheckWasSigned keeps a command from signing an earlier spec that a member has planted. proof is the encoded statement
// that signed it, if the caller has one.
func (r *Registers) CheckWasSigned(key string, spec, proof []byte) error {
	v := r.verified
	if v == nil {
		return nil
	}

	signed, err := trust.Decode(proof)
	if err == nil && signed.Subject == key && bytes.Equal(signed.Value, spec) {
		signed.Epoch = v.Epoch // a new roster does not withdraw the earlier signatures of those who remain in it
		if v.Authorize(signed) == nil {
			return nil
		}
	}

	if slices.Contains(v.History[key], sha256.Sum256(spec)) || v.Permits(key, spec) == nil {
		return nil
	}

	return exit.Errorf(exit.Failed, "%s: the hosts know no valid signature of that version; its signer may have been removed\n"+
		"  Apply that version from its file.", NameOf(key))
}

// Validate returns the reason why the cluster would refuse a spec, or this operator's signature of it. It writes nothing.
func (r *Registers) Validate(key string, value []byte) error {
	if err := r.checkSpec(key, value); err != nil || r.verified == nil {
		return err
	}

	g, err := r.session.Signer(r.verified)
	if err != nil {
		return err
	}
	if g.Controlled() {
		return g.authorizeChange(key, value)
	}
	return g.Sign(g.Draft(key, value)) // the signature does not leave this process
}

// CheckTogether has the cells check several specs, by key, in one round trip. Validate then asks only about those that the
// cells have refused, and reports the reason.
func (r *Registers) CheckTogether(values map[string][]byte) {
	keys := slices.Sorted(maps.Keys(values))
	var requests [][]byte
	for _, key := range keys {
		request := api.WriteRequest{Expect: api.ExpectAny, Key: key, Value: values[key]}
		requests = append(requests, request.Append(nil))
	}

	accepted, err := AgreeNow(r.session, "the workloads", func(host *Session) (accepted []string, _ error) {
		for i, reply := range host.DoAll(api.CodeValidate, requests) {
			if reply.Err == nil || NeedsSignature(reply.Err) {
				accepted = append(accepted, keys[i])
			}
		}
		return accepted, host.Client.Err()
	})
	if err != nil {
		return // Validate meets the same problem
	}

	for _, key := range accepted {
		r.accepted[key] = values[key]
	}
}

// checkSpec has the cells make all checks of a write that do not concern its signature, unless they have done so.
func (r *Registers) checkSpec(key string, value []byte) error {
	if len(value) == 0 || bytes.Equal(r.accepted[key], value) {
		return nil
	}

	request := api.WriteRequest{Expect: api.ExpectAny, Key: key, Value: value}
	err := r.session.Check(NameOf(key), func(host *Session) error {
		_, err := host.Do(api.CodeValidate, request.Append(nil))
		if NeedsSignature(err) {
			return nil
		}
		return err
	})
	if err == nil {
		r.accepted[key] = value
	}
	return err
}
