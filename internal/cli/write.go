package cli

import (
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"slices"
	"time"

	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
	"colloid.net/workload"
)

// write sends a SET, DELETE, RESOLVE or VALIDATE request, and signs it if the cluster requires that. If the key has
// changed, it returns an *api.ConflictError with the current values. With a control plane, the write joins the
// current transaction or forms one.
func (s *session) write(code api.Code, request api.WriteRequest) error {
	_, err := s.client.Do(code, request.Append(nil))
	switch _, changed := errors.AsType[*api.ConflictError](err); {
	case changed && s.transaction != nil:
		return errCompareAndSet("compare-and-set failed: " + request.Key + " was changed after it was read")
	case !needsSignature(err):
		return err
	case s.transaction != nil:
		return s.transaction.add(code, request)
	}
	g, err := newSigner(s, request.Key)
	switch {
	case err != nil:
		return err
	case g.Controlled() && code == api.CodeValidate:
		return (&transaction{signer: g}).add(code, request)
	case g.Controlled():
		return s.transact(func() error { return s.write(code, request) })
	}
	statement := g.draft(request.Key, nil)
	if code != api.CodeDelete {
		statement.Value = request.Value
		if statement.Rollback, err = g.rollback(request.Key); err != nil {
			return err
		}
	}
	if err := g.sign(statement); err != nil || code == api.CodeValidate {
		return err
	}
	request.Value = statement.Encode()
	_, err = s.client.Do(api.CodeSignedWrite, request.Append(nil))
	return err
}

func needsSignature(err error) bool {
	refusal, ok := errors.AsType[*api.ReplyError](err)
	return ok && refusal.Errno == api.ErrorUnsigned
}

// trustView returns the roster and the statements whose subjects have a prefix.
func (s *session) trustView(prefix string) (*trust.View, error) {
	view := new(trust.View)
	return view, s.explain("trust", s.call(api.CodeTrust, []byte(prefix), view))
}

// signer signs statements with the operator's key.
type signer struct {
	*trust.View
	session *session
	key     ed25519.PrivateKey
	now     uint64 // Unix milliseconds; only a lower bound for revisions, so a wrong clock is harmless
}

var errNoTrust = errors.New("this cluster does not require signatures: see `colloid trust init`")

// newSigner prepares to sign the subjects that have a prefix.
func newSigner(s *session, prefix string) (*signer, error) {
	view, err := s.trustView(prefix)
	if err != nil {
		return nil, err
	} else if view.Root.IsZero() {
		return nil, fail(ExitError, "%w", errNoTrust)
	}
	key, err := operatorKey(s.app)
	if err != nil {
		return nil, fail(ExitError, "this cluster requires a signature from a key in `colloid trust show`: %v", err)
	}
	return &signer{view, s, key, uint64(time.Now().UnixMilli())}, nil
}

// draft returns an unsigned statement that supersedes the current ones.
func (g *signer) draft(subject string, value []byte) *trust.Statement {
	s := &trust.Statement{Subject: subject, Value: value,
		Header: trust.Header{Cluster: g.Cluster, Epoch: g.Epoch, Cell: g.Cell, Revision: g.now}}
	s.Supersede(g.Heads[subject])
	s.Stamp = trust.ID(s.Revision)
	for _, head := range g.Heads[subject] {
		s.Stamp = max(s.Stamp, head.Stamp+1) // hosts compare stamps across epochs to detect a discarded change
	}
	return s
}

// sign fails if the cluster would refuse the statement.
func (g *signer) sign(s *trust.Statement) error {
	err := s.Sign(g.key)
	if err == nil {
		err = g.Authorize(s)
	}
	if err != nil {
		return fail(ExitError, "%s: not authorized: %s", s.Subject, printable(err.Error()))
	}
	return nil
}

// store signs the statements that are drafts, and then stores all of them in order.
func (g *signer) store(statements ...*trust.Statement) error {
	for _, s := range statements {
		if s.Signature == nil {
			if err := g.sign(s); err != nil {
				return err
			}
		}
	}
	for _, s := range statements {
		if err := g.session.call(api.CodeStatement, s.Encode(), nil); err != nil {
			return g.session.explain(s.Subject, err)
		}
	}
	return nil
}

// declare signs and stores one value. Without "trust init" it returns errNoTrust.
func declare(s *session, subject, value string) error {
	g, err := newSigner(s, subject)
	if err != nil {
		return err
	}
	return g.store(g.draft(subject, []byte(value)))
}

// redraft returns drafts that repeat the given statements in the signer's epoch. Conflicts stay conflicts.
func (g *signer) redraft(old []*trust.Statement) (drafts []*trust.Statement) {
	slots := map[string]bool{}
	for _, o := range old {
		s := g.draft(o.Subject, o.Value)
		s.Cell, s.Stamp, s.Freeze, s.Rollback = o.Cell, o.Stamp, o.Freeze, o.Rollback
		for slots[s.Slot()] {
			s.Cell++
		}
		slots[s.Slot()], drafts = true, append(drafts, s)
	}
	return drafts
}

// lastGood returns the digest of the spec that the cells report as proven, or zero. Any member can forge it.
func (g *signer) lastGood(key string) (trust.Digest, error) {
	_, name, _ := workload.SplitKey(key)
	entries, err := g.session.get("rollout." + name + ".good")
	if err != nil || len(liveValues(entries)) == 0 {
		return trust.Digest{}, err
	}
	return sha256.Sum256(liveValues(entries)[0].Value), nil
}

// rollback chooses the rollback revision of a new spec: the current spec or, if that is unproven, its own rollback.
func (g *signer) rollback(key string) (digest trust.Digest, err error) {
	good, err := g.lastGood(key)
	for _, head := range g.Heads[key] {
		if len(head.Value) == 0 {
			continue
		}
		if digest = sha256.Sum256(head.Value); digest == good || head.Rollback == good && !good.IsZero() {
			return good, err
		}
	}
	return digest, err
}

// checkWasSigned keeps "rollout undo" from signing a spec that a member planted in the revision history.
func checkWasSigned(s *session, key string, spec []byte) error {
	request := api.WriteRequest{Key: key, Value: spec}
	if _, err := s.client.Do(api.CodeValidate, request.Append(nil)); !needsSignature(err) {
		return nil // the write reports any other problem
	}
	view, err := s.trustView(key)
	if err == nil && !slices.Contains(view.History[key], sha256.Sum256(spec)) {
		return fail(ExitError, "%s: this cell has never seen that version signed: apply it from its file", key)
	}
	return err
}
