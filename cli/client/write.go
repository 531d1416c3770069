package client

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"colloid.net/cli/verify"
	"colloid.net/ipc/api"
)

// Change is one write of a workload.
type Change struct {
	// Basis is the state that the command has read.
	Basis *Stored
	// Value is the encoded spec. An empty one deletes the workload.
	Value []byte
	// IsOriginal says that Value comes from the operator's input and not from Basis, which may then lack a valid signature.
	IsOriginal bool
	// Force also replaces any change after Basis.
	Force bool
}

// ChangedError means that a workload has changed since the command read it.
type ChangedError struct{ Now *Stored }

func (e *ChangedError) Error() string { return NameOf(e.Now.Key) + " was modified concurrently" }

// request returns the change in the form of a cluster that requires no signatures.
func (c Change) request() (api.Code, api.WriteRequest, error) {
	request := api.WriteRequest{Expect: api.ExpectAny, Key: c.Basis.Key, Value: c.Value}
	var err error
	if !c.Force {
		request.Expect, err = Expectation(c.Basis)
	}

	switch {
	case len(c.Value) == 0:
		return api.CodeDelete, request, err
	case InConflict(c.Basis) && !c.Force:
		return api.CodeResolve, request, err
	}
	return api.CodeSet, request, err
}

// isOutdated reports whether the statements of a workload differ from the basis.
func (c Change) isOutdated(v *verify.Verified) bool {
	return !c.Force && len(v.Heads[c.Basis.Key]) > 0 && storedIn(v, c.Basis.Key).Digest != c.Basis.Digest
}

// A WorkloadWriter changes workloads, each at most once. Only package deploy uses it.
type WorkloadWriter struct {
	registers *Registers
	signer    *Signer // nil in a transaction, and if the cluster requires no signatures
}

// NewWorkloadWriter prepares to change the workloads of some registers. Call it inside [Session.Atomically], just before the writes:
// it reads the signatures again, because the operator may have taken long over a question.
func NewWorkloadWriter(r *Registers) (_ *WorkloadWriter, err error) {
	w := &WorkloadWriter{registers: r}
	if r.verified == nil || r.session.transaction != nil {
		return w, nil
	}

	w.signer, err = NewSigner(r.session, commonPrefix(slices.Collect(maps.Keys(r.stored))))
	return w, err
}

// Write makes a change, and signs it if the cluster requires that. If the workload has changed since it was read, Write
// returns a [*ChangedError]. With a control plane, the change joins the current transaction.
func (w *WorkloadWriter) Write(c Change) error {
	s := w.registers.session
	if !c.Basis.isChecked {
		return fmt.Errorf("write %s: its basis was not read through a session", c.Basis.Key)
	}
	if len(c.Value) > 0 && !c.IsOriginal {
		if err := c.Basis.CheckSigned(); err != nil {
			return err
		}
	}
	if w.registers.verified == nil {
		return s.writeUnsigned(c)
	}

	// A host could publish a statement that the others refuse, so they are asked before there is one.
	if err := w.registers.checkSpec(c.Basis.Key, c.Value); err != nil {
		return err
	}
	if s.transaction != nil {
		return s.transaction.add(c)
	}
	return w.signer.write(c)
}

// Close ends the writes.
func (w *WorkloadWriter) Close() {
	s := w.registers.session
	if w.signer != nil && w.signer.IsSettled() && !s.hasCompacted {
		s.hasCompacted = true
		_ = s.compact() // the writes do not depend on it, and the next command tries again
	}
}

func (s *Session) writeUnsigned(c Change) error {
	code, request, err := c.request()
	if err != nil {
		return err
	}

	_, err = s.Do(code, request.Append(nil))
	if conflict, isConflict := errors.AsType[*api.ConflictError](err); isConflict {
		return &ChangedError{&Stored{entries: conflict.Entries, isChecked: true}}
	}
	return err
}

// write signs a change and delivers it.
func (g *Signer) write(c Change) error {
	s, key := g.Session, c.Basis.Key
	if c.isOutdated(g.Verified) {
		return s.changedError(key)
	}

	_, request, err := c.request()
	if err != nil {
		return err
	}

	statement := g.Draft(key, c.Value)
	if len(c.Value) > 0 {
		statement.Rollback, err = g.rollback(key)
		if err != nil {
			return err
		}
	}
	if err := g.Sign(statement); err != nil {
		return err
	}

	// The session's own cell goes first, and alone decides between two operators who write through it at once.
	request.Value = statement.Encode()
	_, first := s.Do(api.CodeSignedWrite, request.Append(nil))
	if _, isConflict := errors.AsType[*api.ConflictError](first); isConflict {
		err := s.changedError(key)
		changed, isRead := errors.AsType[*ChangedError](err)
		if !isRead || changed.Now.Digest != c.Basis.Digest || s.Relay == nil {
			return err
		}
	}
	if s.Client.Err() != nil {
		return first
	}

	request.Expect = api.ExpectAny
	err = s.Deliver(NameOf(key), func(host *Session) error {
		if !host.isPeer {
			return first
		}
		return host.offer(api.CodeSignedWrite, request.Append(nil), statement)
	})
	if _, isConflict := errors.AsType[*api.ConflictError](err); isConflict {
		return s.changedError(key)
	}
	return err
}

// changedError returns a *ChangedError, or the reason why the workload cannot be read.
func (s *Session) changedError(key string) error {
	now, err := s.Get(key)
	if err != nil {
		return err
	}
	return &ChangedError{now}
}

// NeedsSignature reports whether err is the daemon's refusal of an unsigned request that is otherwise valid.
func NeedsSignature(err error) bool {
	refusal, ok := errors.AsType[*api.ReplyError](err)
	return ok && refusal.Errno == api.ErrorUnsigned
}

// Request makes a request about a cell. In a cluster that requires signatures, the cells only check it, and it takes effect
// when sign stores a statement.
func (s *Session) Request(what string, code api.Code, payload []byte, sign func() error) error {
	isSigned, err := s.RequiresSignatures()
	if err != nil {
		return err
	}
	if !isSigned {
		return s.Explain(what, s.Call(code, payload, nil))
	}

	err = s.CheckNow(what, func(host *Session) error {
		if err := host.Call(code, payload, nil); !NeedsSignature(err) {
			return host.Explain(what, err)
		}
		return nil
	})
	if err != nil {
		return err
	}
	return sign()
}

// SignatureWanted makes a request that the cells may answer by naming something to sign. It returns that as two
// hosts give it, or "" if the request has succeeded.
func (s *Session) SignatureWanted(what string, code api.Code, payload []byte) (string, error) {
	return Agree(s, what, func(host *Session) (string, error) {
		err := host.Call(code, payload, nil)
		if refusal, ok := errors.AsType[*api.ReplyError](err); ok && refusal.Errno == api.ErrorUnsigned {
			return refusal.Text, nil
		}
		return "", err
	})
}
