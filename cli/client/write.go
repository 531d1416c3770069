package client

import (
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"slices"
	"time"

	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// Write sends a SET, DELETE, RESOLVE or VALIDATE request, and signs it if the cluster requires that. If the key has
// changed, it returns an *api.ConflictError with the current values. With a control plane, the write joins the
// current transaction or forms one.
func (s *Session) Write(code api.Code, request api.WriteRequest) error {
	_, err := s.Do(code, request.Append(nil))
	switch _, changed := errors.AsType[*api.ConflictError](err); {
	case changed && s.transaction != nil:
		return errCompareAndSet("compare-and-set failed: " + NameOf(request.Key) + " was changed after it was read")
	case !NeedsSignature(err):
		return err
	case s.transaction != nil:
		return s.transaction.add(code, request)
	}

	g, err := NewSigner(s, request.Key)
	switch {
	case err != nil:
		return err
	case g.Controlled() && code == api.CodeValidate:
		return (&transaction{Signer: g}).add(code, request)
	case g.Controlled():
		return s.transact(func() error { return s.Write(code, request) })
	}

	statement := g.Draft(request.Key, nil)
	if code != api.CodeDelete {
		if err := g.checkOrigin(request.Key); err != nil {
			return err
		}
		statement.Value = request.Value
		statement.Rollback, err = g.rollback(request.Key)
		if err != nil {
			return err
		}
	}

	if err := g.Sign(statement); err != nil || code == api.CodeValidate {
		return err
	}

	request.Value = statement.Encode()
	_, err = s.Do(api.CodeSignedWrite, request.Append(nil))
	if err == nil && g.Settled && !s.hasCompacted {
		s.hasCompacted = true
		_ = s.compact() // the write has succeeded, and the next command tries again
	}
	return err
}

// compact frees the keys of workloads that were deleted a while ago, which no cell can do without a signature.
func (s *Session) compact() error {
	g, err := NewSigner(s, "")
	if err != nil || !g.Settled {
		return err
	}

	o, _ := g.Operator(trust.PublicKey(g.Key))
	before := g.Now - min(g.Now, uint64(trust.SettleTime.Milliseconds()))

	var drafts []*trust.Statement
	for _, r := range g.genuineStore().Compact(o, before) {
		draft := &trust.Statement{Header: trust.Header{Cluster: g.Cluster, Epoch: g.Epoch}}
		r.Fill(draft)
		drafts = append(drafts, draft)
	}
	return g.Store(drafts...)
}

// Forget removes a dead cell from the cluster, with a signature if that needs one.
func (s *Session) Forget(cell string) error {
	request, err := hex.DecodeString(cell)
	if err != nil {
		return exit.Errorf(exit.Failed, "invalid cell ID %.40q from the daemon", cell)
	}

	err = s.Call(api.CodeForget, request, nil)
	if NeedsSignature(err) {
		refusal, _ := errors.AsType[*api.ReplyError](err)
		if err := Declare(s, trust.PrefixForget+cell, refusal.Text); err != nil {
			return err
		}
		err = s.Call(api.CodeForget, request, nil)
	}
	return s.Explain("forget "+cell, err)
}

// NeedsSignature reports whether err is the daemon's refusal of an unsigned write.
func NeedsSignature(err error) bool {
	refusal, ok := errors.AsType[*api.ReplyError](err)
	return ok && refusal.Errno == api.ErrorUnsigned
}

// TrustView returns the roster and the statements whose subjects have a prefix.
func (s *Session) TrustView(prefix string) (*trust.View, error) {
	view := new(trust.View)
	return view, s.Explain("trust", s.Call(api.CodeTrust, []byte(prefix), view))
}

// Signer signs statements with the operator's key.
type Signer struct {
	*trust.View
	Session *Session
	Key     ed25519.PrivateKey
	Now     uint64 // Unix milliseconds; only a lower bound for revisions, so a wrong clock is harmless
}

// ErrNoTrust means that the cluster has no root key.
var ErrNoTrust = errors.New("this cluster does not require signatures: see `colloid trust init`")

// NewSigner prepares to sign the subjects that have a prefix.
func NewSigner(s *Session, prefix string) (*Signer, error) {
	view, err := s.TrustView(prefix)
	if err != nil {
		return nil, err
	} else if view.Root.IsZero() {
		return nil, exit.Errorf(exit.Failed, "%w", ErrNoTrust)
	}

	if err := s.checkView(view); err != nil {
		return nil, err
	}

	key, err := OperatorKey(s.App)
	if err != nil {
		return nil, exit.Errorf(exit.Failed, "this cluster requires a signature from a key in `colloid trust show`: %v", err)
	}

	return &Signer{view, s, key, uint64(time.Now().UnixMilli())}, nil
}

// Draft returns an unsigned statement that supersedes the current ones.
func (g *Signer) Draft(subject string, value []byte) *trust.Statement {
	s := &trust.Statement{Subject: subject, Value: value,
		Header: trust.Header{Cluster: g.Cluster, Epoch: g.Epoch, Cell: g.Cell, Revision: max(g.Now, g.Floor(subject)+1)}}
	s.Supersede(g.Heads[subject])
	s.Stamp = trust.ID(s.Revision)
	for _, head := range g.Heads[subject] {
		s.Stamp = max(s.Stamp, head.Stamp+1) // hosts compare stamps across epochs to detect a discarded change
	}
	return s
}

// Sign fails if the cluster would refuse the statement.
func (g *Signer) Sign(s *trust.Statement) error {
	err := s.Sign(g.Key)
	if err == nil {
		err = g.Authorize(s)
	}
	if err != nil {
		return exit.Errorf(exit.Failed, "%s: not authorized: %s", s.Subject, output.Printable(err.Error()))
	}
	return nil
}

// Store signs the statements that are drafts, and then stores all of them in order.
func (g *Signer) Store(statements ...*trust.Statement) error {
	for _, s := range statements {
		if s.Signature == nil {
			if err := g.Sign(s); err != nil {
				return err
			}
		}
	}

	for _, s := range statements {
		if err := g.Session.Call(api.CodeStatement, s.Encode(), nil); err != nil {
			return g.Session.Explain(s.Subject, err)
		}
	}

	return nil
}

// Declare signs and stores one value. Without "trust init" it returns errNoTrust.
func Declare(s *Session, subject, value string) error {
	g, err := NewSigner(s, subject)
	if err != nil {
		return err
	}
	return g.Store(g.Draft(subject, []byte(value)))
}

// Redraft returns drafts that repeat the given statements in the signer's epoch. Conflicts stay conflicts.
func (g *Signer) Redraft(old []*trust.Statement) (drafts []*trust.Statement) {
	slots := map[string]bool{}
	for _, o := range old {
		s := g.Draft(o.Subject, o.Value)
		s.Cell, s.Stamp, s.Freeze, s.Rollback = o.Cell, o.Stamp, o.Freeze, o.Rollback
		for slots[s.Slot()] {
			s.Cell++
		}
		slots[s.Slot()], drafts = true, append(drafts, s)
	}

	return drafts
}

// LastGood returns the digest of the spec that the cells report as proven, or zero. Any member can forge it.
func (g *Signer) LastGood(key string) (trust.Digest, error) {
	_, name, _ := workload.SplitKey(key)
	entries, err := g.Session.Get("rollout." + name + ".good")
	if err != nil || len(LiveValues(entries)) == 0 {
		return trust.Digest{}, err
	}
	return sha256.Sum256(LiveValues(entries)[0].Value), nil
}

// rollback chooses the rollback revision of a new spec: the current spec or, if that is unproven, its own rollback.
func (g *Signer) rollback(key string) (digest trust.Digest, err error) {
	good, err := g.LastGood(key)
	for _, head := range g.vouchedHeads(key) {
		if len(head.Value) == 0 {
			continue
		}
		digest = sha256.Sum256(head.Value)
		rollsBackToGood := head.Rollback == good && !good.IsZero()
		if digest == good || rollsBackToGood {
			return good, err
		}
	}

	return digest, err
}

// CheckWasSigned keeps a command from signing a spec that a member planted in the revision history.
func CheckWasSigned(s *Session, key string, spec []byte) error {
	s.EditedFrom(key, spec)
	request := api.WriteRequest{Key: key, Value: spec}
	if _, err := s.Do(api.CodeValidate, request.Append(nil)); !NeedsSignature(err) {
		return nil // the write reports any other problem
	}

	view, err := s.TrustView(key)
	if err == nil && !slices.Contains(view.History[key], sha256.Sum256(spec)) {
		return exit.Errorf(exit.Failed, "%s: this cell knows no valid signature of that version, as when its "+
			"signer has been removed: apply it from its file", NameOf(key))
	}

	return err
}
